// Fair waiters, labels and pauses beside a released client, which knows none of them. Included by
// `rolling_upgrade.rs`, which defines `released`.

use anyhow::{Context, Result};
use support::time::with_timeout;

async fn run(url: &str) -> Result<()> {
    let old = released::Client::connect(url).await?;
    let new = lockwright::Client::connect(url).await?;
    labelled_fair_waiters_keep_their_turn(&old, &new).await?;
    pause_makes_released_clients_wait(&old, &new).await
}

async fn labelled_fair_waiters_keep_their_turn(
    old: &released::Client,
    new: &lockwright::Client,
) -> Result<()> {
    let first = old.fair_lock("jobs").await?;
    let second = tokio::spawn(new.lock("jobs").fair().label("invoice: ü 42").lock());
    wait_for_waiters!(old, "jobs", 1).await;
    let third = tokio::spawn(old.fair_lock("jobs").lock());
    wait_for_waiters!(old, "jobs", 2).await;

    let token = first.token();
    first.unlock().await?;
    let second = with_timeout("the labelled waiter", second).await??;
    assert!(second.token() > token && !third.is_finished());
    let seen = new.inspect("jobs").await?.pop().context("the lock")?;
    assert_eq!(seen.holders[0].label.as_deref(), Some("invoice: ü 42"));

    let token = second.token();
    second.unlock().await?;
    let third = with_timeout("the released waiter", third).await??;
    assert!(third.token() > token);
    Ok(third.unlock().await?)
}

async fn pause_makes_released_clients_wait(
    old: &released::Client,
    new: &lockwright::Client,
) -> Result<()> {
    let (admin, pool) = (new.semaphore("pool", 2), old.semaphore("pool", 2));
    let running = pool.lock().await?;
    admin.resize(0).await?;
    running.unlock().await?;
    assert!(pool.try_lock().await?.is_none());
    let waiter = tokio::spawn(pool.lock());
    wait_for_waiters!(old, "pool", 1).await;
    assert!(!waiter.is_finished());

    admin.resize(1).await?;
    let only = with_timeout("the end of the pause", waiter).await??;
    assert!(admin.try_lock().await?.is_none() && pool.try_lock().await?.is_none());
    Ok(only.unlock().await?)
}
