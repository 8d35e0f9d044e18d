//! Holds that must not be reclaimed. Each test also has one that must, to show that reclaims ran.

use lockwright::{Client, Guard, LockError};
use support::proxy::Proxy;
use support::server::Server;
use support::snapshot::Snapshot;
use support::time::with_timeout;

use super::deployment::wait_for_gate;
use crate::Result;
use crate::harness::{command, connect};

async fn force_release(operator: &Client, name: &str) -> Result {
    Ok(operator.force_release(&operator.inspect(name).await?[0]).await?)
}

async fn assert_lost_and_free(guard: Guard, other: &Client) -> Result {
    with_timeout("the loss notification", guard.lost()).await;
    let next = other.lock(guard.name()).try_lock().await?.expect("the lock is free");
    assert!(next.token() > guard.token());
    assert_eq!(guard.unlock().await, Err(LockError::Lost));
    Ok(next.unlock().await?)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs Redis"]
async fn holder_that_is_away_for_the_whole_gate_is_told_of_its_loss() -> Result {
    let mut server = Server::start();
    let proxy = Proxy::to(server.port());
    let (away, present) = tokio::join!(connect(proxy.url()), connect(server.url()));
    let (overtaken, untouched) = (away.lock("a").await?, away.lock("b").await?);
    let kept = present.lock("c").await?;

    proxy.refuse(true);
    server.restart();
    with_timeout("the lock", present.lock("a").lock()).await?.unlock().await?;
    proxy.refuse(false);
    assert_lost_and_free(overtaken, &present).await?;
    // The server cannot know that this one has had no other holder.
    assert_lost_and_free(untouched, &present).await?;
    Ok(kept.unlock().await?)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs Redis"]
async fn forced_hold_stays_released_after_a_flush() -> Result {
    let server = Server::start();
    let (holder, operator) = tokio::join!(connect(server.url()), connect(server.url()));
    let (forced, kept) = (holder.lock("a").await?, holder.lock("b").await?);
    // A reclaimed hold can be released by force like any other.
    command(&server, "FLUSHALL");
    wait_for_gate(&operator).await?;
    force_release(&operator, "a").await?;
    with_timeout("the loss notification", forced.lost()).await;

    command(&server, "FLUSHALL");
    assert!(operator.lock("b").try_lock().await?.is_none());
    assert_lost_and_free(forced, &operator).await?;
    Ok(kept.unlock().await?)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs Redis"]
async fn forced_hold_stays_released_if_its_holder_hears_of_the_restart_first() -> Result {
    let mut server = Server::start();
    let proxy = Proxy::to(server.port());
    let (holder, operator) = tokio::join!(connect(proxy.url()), connect(server.url()));
    let (exclusive, read) = (holder.lock("a").await?, holder.rw_lock("b").read().await?);
    proxy.go_silent();
    force_release(&operator, "a").await?;
    force_release(&operator, "b").await?;
    let snapshot = Snapshot::take(&server);
    let unsaved = operator.lock("c").await?;

    snapshot.restart(&mut server);
    proxy.heal();
    assert_lost_and_free(exclusive, &operator).await?;
    assert_lost_and_free(read, &operator).await?;
    Ok(unsaved.unlock().await?)
}
