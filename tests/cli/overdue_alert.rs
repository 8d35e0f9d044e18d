//! The command of the recipe "Alert on an overdue job", as `docs/recipes.md` prints it.

use std::path::Path;
use std::process::Stdio;
use std::time::UNIX_EPOCH;

use anyhow::Context;
use support::proxy::Proxy;
use tokio::process::Command;

use crate::harness::{Fixture, Outcome, PROGRAM};
use crate::slots::complete;
use crate::{MILLI, Result};

const HOUR: u64 = 3600;

/// Returns whether the recipe's command fails.
async fn alerts(url: &str) -> Result<bool> {
    let recipes = include_str!("../../docs/recipes.md");
    let (_, recipe) = recipes.split_once("## Alert on an overdue job").context("no recipe")?;
    let (_, block) = recipe.split_once("```sh\n").context("no command")?;
    let (script, _) = block.split_once("```").context("no end of the command")?;
    let installed = Path::new(PROGRAM).parent().context("no directory")?.display();
    let child = Command::new("sh")
        .args(["-c", script])
        .env("PATH", format!("{installed}:{}", std::env::var("PATH")?))
        .env("LOCKWRIGHT_URL", url)
        .kill_on_drop(true)
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()?;
    let outcome = Outcome::of(child).await?;
    assert_ne!(outcome.code, Some(127), "{outcome:?}");
    Ok(outcome.code != Some(0))
}

fn now() -> Result<u64> {
    Ok(UNIX_EPOCH.elapsed()?.as_secs())
}

#[tokio::test]
#[ignore = "needs Redis and jq"]
async fn only_a_recent_record_of_the_job_passes() -> Result {
    let fixture = Fixture::new().await?;
    let (client, url) = (&fixture.client, &fixture.server.url());
    assert!(alerts(url).await?, "no job has a record");
    complete(client, "other", now()?).await?;
    assert!(alerts(url).await?, "only another job has one");
    complete(client, "report", now()? - 3 * HOUR).await?;
    assert!(alerts(url).await?, "the record is old");
    complete(client, "report", now()? - HOUR).await?;
    assert!(!alerts(url).await?, "the record is recent");

    fixture.run("reset-slot report --yes").await?.assert_code(0);
    assert!(alerts(url).await?, "the record was reset");
    for hours in [5, 48] {
        complete(client, "report", now()? + hours * HOUR).await?;
        assert!(alerts(url).await?, "the record is {hours} hours ahead");
    }
    Ok(())
}

#[tokio::test]
#[ignore = "needs Redis and jq"]
async fn check_does_not_scan_the_database() -> Result {
    let fixture = Fixture::new().await?;
    complete(&fixture.client, "report", now()?).await?;
    assert!(!alerts(&fixture.server.url()).await?);
    assert_eq!(fixture.server.command_calls(&["scan"]), 0);
    Ok(())
}

#[tokio::test]
#[ignore = "needs Redis and jq"]
async fn crashes_alert_and_a_slow_server_does_not() -> Result {
    let mut fixture = Fixture::new().await?;
    let proxy = Proxy::to(fixture.server.port());
    proxy.delay_between(20 * MILLI, 150 * MILLI);
    complete(&fixture.client, "report", now()? - 3 * HOUR).await?;

    let mut host = fixture.start("run --every 1h report -- echo started; exec sleep 600").await?;
    host.child.kill().await?;
    assert!(alerts(&proxy.url()).await?, "the only run has crashed");
    fixture.run("run --every 1h report -- true").await?.assert_code(0);
    assert!(!alerts(&proxy.url()).await?, "another host has taken over");

    fixture.server.kill();
    let url = format!("{}?unavailable_after=1s", proxy.url());
    assert!(alerts(&url).await?, "the server has crashed");
    Ok(())
}
