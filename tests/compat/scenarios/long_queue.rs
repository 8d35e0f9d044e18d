// A waiter that backs off relies on the rechecks of a released client. Included by `rolling_upgrade.rs`,
// which defines `released`.

use std::time::Duration;

use anyhow::Result;
use support::long_queue::{Activity, add_crashed_waiters};
use support::server::Server;
use support::time::{with_timeout, with_timeout_after};
use tokio::sync::watch;

/// The released client evicts the waiters ahead, and then asks the new head for a sign of life.
#[tokio::test(flavor = "multi_thread")]
async fn far_waiter_keeps_its_place_at_the_head() -> Result<()> {
    let server = Server::start();
    let old = released::Client::connect(server.url()).await?;
    let new = lockwright::Client::connect(server.url()).await?;
    let guard = old.fair_lock("a").await?;
    add_crashed_waiters(&server, 10_000);
    let _activity = Activity::start(&server);
    let (report, mut position) = watch::channel(None);
    let far = new.fair_lock("a").on_wait(move |it| _ = report.send(Some(it)));
    let far = tokio::spawn(far.lock());
    with_timeout("the waiter", position.wait_for(|it| *it == Some(10_000))).await?;

    let behind = tokio::spawn(old.fair_lock("a").lock());
    let at_head = position.wait_for(|it| *it == Some(0));
    with_timeout_after("the head", Duration::from_secs(10), at_head).await?;
    guard.unlock().await?;
    let far = with_timeout("the handoff", far).await??;
    assert!(!behind.is_finished());
    far.unlock().await?;
    Ok(with_timeout("the released waiter", behind).await??.unlock().await?)
}
