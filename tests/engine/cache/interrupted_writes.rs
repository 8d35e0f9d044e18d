//! A commit can land after its write was cancelled or has lost its lock.

use std::future::pending;

use client_support::caches::{get_or, load_of, setup, timed};
use lockwright::{Cache, Client, Lock};
use tokio::time::{sleep, timeout};

use crate::{MILLI, Result, SECOND};

async fn cancel_call(lock: Lock) {
    assert!(timeout(MILLI, lock.call(|_| pending::<Result>())).await.is_err());
}

fn write(client: &Client) -> Lock {
    client.rw_lock("c:a").write()
}

/// The cache loads the old value before the commit lands, and has to drop it soon afterwards.
async fn assert_invalidated_again(cache: &Cache<u32>) {
    assert_eq!(get_or(cache, "a", 1).await, 1);
    sleep(900 * MILLI).await;
    assert_eq!(get_or(cache, "a", 2).await, 1, "the commit has a second");
    sleep(SECOND).await;
    assert_eq!(get_or(cache, "a", 2).await, 2);
    cache.invalidate_locally("a");
}

#[tokio::test(start_paused = true)]
async fn every_form_of_cancelled_work_is_invalidated_again() -> Result {
    let (cache, _, other) = setup(8).await;
    cancel_call(write(&other)).await;
    assert_invalidated_again(&cache).await;

    cancel_call(other.cache::<u32>("c", 8).write_all(["a", "b"])).await;
    assert_invalidated_again(&cache).await;

    assert!(timeout(MILLI, write(&other).await?.run(pending::<()>())).await.is_err());
    assert_invalidated_again(&cache).await;

    // Only the re-entry is cancelled.
    write(&other).with(|_| cancel_call(write(&other))).await?;
    assert_invalidated_again(&cache).await;

    assert!(write(&other).max_hold(SECOND).with(|_| pending::<()>()).await.is_err());
    assert_invalidated_again(&cache).await;
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn lost_guard_is_invalidated_again_when_it_ends() -> Result {
    let (cache, _, other) = setup(8).await;
    let guard = write(&other).await?;
    assert!(other.faults()?.lose_lock("c:a"));
    guard.lost().await;
    sleep(10 * SECOND).await;
    drop(guard);
    assert_invalidated_again(&cache).await;
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn finished_work_and_cancelled_reads_invalidate_nothing_later() -> Result {
    let (cache, _, other) = setup(8).await;
    write(&other).call(|_| load_of(0)).await?;
    cancel_call(other.rw_lock("c:a").read()).await;
    get_or(&cache, "a", 1).await;
    assert_eq!(timed(other.close()).await.1, 0);
    sleep(10 * SECOND).await;
    assert_eq!(get_or(&cache, "a", 2).await, 1);
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn close_waits_for_the_invalidation() {
    let (cache, _, other) = setup(8).await;
    cancel_call(write(&other)).await;
    get_or(&cache, "a", 1).await;
    other.close().await;
    assert_eq!(get_or(&cache, "a", 2).await, 2);
}

#[tokio::test(start_paused = true)]
async fn invalidation_follows_an_outage() -> Result {
    let (cache, _, other) = setup(8).await;
    cancel_call(write(&other)).await;
    get_or(&cache, "a", 1).await;
    other.faults()?.start_outage();
    sleep(60 * SECOND).await;
    other.faults()?.end_outage();
    sleep(SECOND).await;
    assert_eq!(get_or(&cache, "a", 2).await, 2);
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn invalidation_does_not_wait_for_a_plain_reader() -> Result {
    let (cache, client, other) = setup(8).await;
    cancel_call(write(&other)).await;
    let _export = client.rw_lock("c:a").read().await?;
    assert_invalidated_again(&cache).await;
    assert!(other.rw_lock("c:a").read().try_lock().await?.is_some());
    Ok(())
}
