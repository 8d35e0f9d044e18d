//! `lockwright completions`, `lockwright man` and `--help`.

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

/// Other users can read a command line.
#[tokio::test]
#[ignore = "needs Redis"]
async fn help_shows_no_url_with_a_password() -> Result {
    let outcome = Fixture::new().await?.run("--help").await?;
    let urls =
        Vec::from_iter(outcome.stdout.split_whitespace().filter_map(|it| it.split_once("://")));
    let has_password =
        |rest: &str| rest.split_once('@').is_some_and(|(user, _)| user.contains(':'));
    assert!(
        !urls.is_empty() && !urls.iter().any(|(_, rest)| has_password(rest)),
        "{urls:?}"
    );
    Ok(())
}
