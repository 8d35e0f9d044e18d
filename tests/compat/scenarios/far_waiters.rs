// The waiters of both builds back off far back in a queue, so one of them has to notice that the
// waiters ahead have crashed. Included by `rolling_upgrade.rs`, which defines `first_build` and
// `second_build`.

use std::time::Duration;

use anyhow::Result;
use support::long_queue::{Activity, add_crashed_waiters};
use support::server::Server;
use support::time::{with_timeout, with_timeout_after};
use tokio::sync::watch;

#[tokio::test(flavor = "multi_thread")]
async fn far_waiters_acquire_in_order() -> Result<()> {
    let server = Server::start();
    let first = first_build::Client::connect(server.url()).await?;
    let second = second_build::Client::connect(server.url()).await?;
    let guard = second.fair_lock("a").await?;
    add_crashed_waiters(&server, 10_000);
    let activity = Activity::start(&server);

    let (report, mut position) = watch::channel(None);
    let far = first.fair_lock("a").on_wait(move |it| _ = report.send(Some(it)));
    let far = tokio::spawn(far.lock());
    with_timeout("the waiter", position.wait_for(Option::is_some)).await?;
    let (report, mut last_position) = watch::channel(None);
    let last = second.fair_lock("a").on_wait(move |it| _ = report.send(Some(it)));
    let last = tokio::spawn(last.lock());
    with_timeout("the last waiter", last_position.wait_for(Option::is_some)).await?;

    drop(activity);
    let at_head = position.wait_for(|it| *it == Some(0));
    with_timeout_after("the head", Duration::from_secs(10), at_head).await?;
    guard.unlock().await?;
    let far = with_timeout("the handoff", far).await??;
    assert!(!last.is_finished());
    far.unlock().await?;
    Ok(with_timeout("the last handoff", last).await??.unlock().await?)
}
