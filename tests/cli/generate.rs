//! `lockwright completions` and `lockwright man`.

use crate::Result;
use crate::harness::Fixture;

#[tokio::test]
#[ignore = "needs Redis"]
async fn completions_list_only_public_options() -> Result {
    let outcome = Fixture::new().await?.run("completions bash").await?;
    outcome.assert_stdout("--max-hold");
    assert!(!outcome.stdout.contains("watchdog"), "{outcome:?}");
    Ok(())
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn man_pages_include_the_long_help() -> Result {
    let directory = tempfile::tempdir()?;
    let args = format!("man {}", directory.path().display());
    Fixture::new().await?.run(&args).await?.assert_code(0);
    let page = std::fs::read_to_string(directory.path().join("lockwright-run.1"))?;
    assert!(
        page.contains("SIGTERM") && page.contains("Requires Linux"),
        "{page}"
    );
    Ok(())
}
