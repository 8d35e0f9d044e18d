//! The output of the `postgres_cache` example. `tests/manual` runs its code against failures.

use support::service::Service;

#[test]
#[ignore = "needs PostgreSQL"]
fn prints_the_new_price_with_locks_in_memory_and_in_the_database() {
    let database = Service::postgres();
    let url = database.url();
    for arguments in [&[][..], &["--url", &url]] {
        let output = crate::command("postgres_cache", arguments)
            .env("DATABASE_URL", &url)
            .output()
            .expect("run the example");
        assert_eq!(
            String::from_utf8_lossy(&output.stdout),
            "before the write: Some(100)\nafter the write: Some(120)\n\
             a page: [Some(120), Some(250), None]\n",
            "{}",
            String::from_utf8_lossy(&output.stderr)
        );
    }
}
