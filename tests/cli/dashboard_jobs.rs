//! The dashboard's list of scheduled jobs.

use std::time::UNIX_EPOCH;

use serde_json::Value;
use support::proxy::Proxy;

use crate::dashboard::MARKUP_NAME;
use crate::harness::Fixture;
use crate::harness::dashboard::Dashboard;
use crate::slots::complete;
use crate::{MILLI, Result};

#[tokio::test]
#[ignore = "needs Redis"]
async fn shows_scheduled_jobs_and_which_are_stopped() -> Result {
    let fixture = Fixture::new().await?;
    complete(&fixture.client, MARKUP_NAME, 1_000_000_000).await?;
    complete(&fixture.client, "backup", 4_102_444_800).await?;
    let dashboard = Dashboard::start(&fixture.server.url()).await?;
    let response = dashboard.get("/slots").await?;
    assert_eq!(
        serde_json::from_str::<Value>(&response.body)?[1]["status"],
        "future"
    );

    let page = dashboard.open("/").await?;
    page.wait_for("#verdict", "1 scheduled job stopped").await?;
    page.wait_for("#jobs[open] tbody tr", "lockwright reset-slot backup").await?;
    assert!(!page.has_text("#jobs", MARKUP_NAME).await?);
    page.click("#jobs button").await?;
    page.wait_for(
        "#jobs tr + tr",
        &format!("{MARKUP_NAME}2001-09-09T01:46:40Z"),
    )
    .await?;
    fixture.run("reset-slot backup --yes").await?.assert_code(0);
    page.wait_for("#verdict", "Nothing is stuck").await?;
    page.close().await
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn search_opens_the_collapsed_list() -> Result {
    let fixture = Fixture::new().await?;
    let _guard = fixture.client.lock("a").await?;
    for job in ["backup", "report"] {
        complete(&fixture.client, job, 1_000_000_000).await?;
    }
    let dashboard = Dashboard::start(&fixture.server.url()).await?;
    let page = dashboard.open("/").await?;
    page.wait_for("#jobs", "2 scheduled jobs").await?;
    page.search("Back").await?;
    let text = page.visible_text("body").await?;
    assert!(
        text.contains("backup") && !text.contains("report") && !text.contains("matches"),
        "{text}"
    );
    page.search("").await?;
    assert!(!page.visible_text("body").await?.contains("backup"));
    page.close().await
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn summary_mentions_a_record_that_is_hours_ahead() -> Result {
    let fixture = Fixture::new().await?;
    complete(
        &fixture.client,
        "sync",
        UNIX_EPOCH.elapsed()?.as_secs() + 10 * 3600,
    )
    .await?;
    let dashboard = Dashboard::start(&fixture.server.url()).await?;
    let page = dashboard.open("/").await?;
    page.wait_for("#jobs", "1 scheduled job").await?;
    let text = page.visible_text("body").await?;
    assert!(
        text.contains("The job “sync” may be skipped") && text.contains("1 ahead of the clock"),
        "{text}"
    );
    assert!(!text.contains("Nothing is stuck"), "{text}");
    page.close().await
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn list_shows_its_age_if_scans_are_slow() -> Result {
    let fixture = Fixture::new().await?;
    complete(&fixture.client, "sync", 1_000_000_000).await?;
    let proxy = Proxy::to(fixture.server.port());
    let dashboard = Dashboard::start(&proxy.url()).await?;
    // A scan takes at least two round trips, and the pause is twenty times as long.
    proxy.delay(150 * MILLI);
    let page = dashboard.open("/").await?;
    page.wait_for("#jobs summary", "1 scheduled job, as of ").await?;
    page.close().await
}
