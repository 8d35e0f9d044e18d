//! What 0.1.9 added: a log field, the names of probes, and URL options that are ignored. It has no new
//! items, flags, JSON keys or Cargo features.

use support::logs;
use support::server::Server;
use support::time::eventually;
use tokio::sync::Barrier;

use super::*;

#[tokio::test]
#[ignore = "needs Redis"]
async fn options_of_other_clients_stay_accepted() {
    let server = Server::start();
    for option in include_str!("ignored_options.txt").split_whitespace() {
        let client = Client::connect(format!("{}?{option}=1", server.url())).await;
        client.expect(option).close().await;
    }
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn deadlock_is_logged_under_an_acl_that_lists_names() -> TestResult {
    let (server, _collecting) = (Server::start(), logs::collect());
    let acl = "ACL SETUSER default resetkeys ~lockwright:{app* ~lockwright:{lockwright:probe:*";
    server.connection().ok(&Vec::from_iter(acl.split(' ')));
    let both_hold = Arc::new(Barrier::new(2));
    for (outer, inner) in [("app-x", "app-y"), ("app-y", "app-x")] {
        let client = Client::connect(server.url()).name("app").await?;
        let (inner, both_hold) = (client.lock(inner), both_hold.clone());
        tokio::spawn(client.lock(outer).call(move |_| async move {
            both_hold.wait().await;
            inner.call(|_| ready(Ok::<_, LockError>(()))).await
        }));
    }
    let parts = ["possible deadlock", r#"lock="app-"#, r#"held="app-"#];
    let is_warning = |line: &String| parts.iter().all(|part| line.contains(part));
    eventually("the warning", || {
        logs::thread_lines().iter().any(is_warning)
    })
    .await;
    Ok(())
}
