//! The failures that `memory://` simulates for an application's tests.

use std::future::pending;

use client_support::clients::wait_for_waiters;
use client_support::harness::Backend;
use lockwright::{Client, Connect, LockError, LossReason};
use tokio::time::{Instant, sleep};

use crate::{Result, SECOND};

fn is_unavailable<T>(result: std::result::Result<T, LockError>) -> bool {
    matches!(result, Err(LockError::Unavailable(_)))
}

#[tokio::test(start_paused = true)]
async fn outage_fails_every_request_of_one_client() -> Result {
    let [client, other] = Backend::memory().clients().await;
    let faults = client.faults()?;
    faults.start_outage();

    let started = Instant::now();
    assert!(is_unavailable(client.lock("a").await));
    assert_eq!(started.elapsed().as_secs(), 10);
    assert!(is_unavailable(client.lock("a").try_lock().await));
    assert!(is_unavailable(client.lock_all(["a", "b"]).await));
    assert!(is_unavailable(client.fenced("a").peek().await));
    assert!(is_unavailable(client.inspect("*").await));
    assert!(is_unavailable(client.ping().await));
    other.lock("a").await?.unlock().await?;

    faults.end_outage();
    client.ping().await?;
    Ok(client.lock("a").await?.unlock().await?)
}

#[tokio::test(start_paused = true)]
async fn only_an_outage_longer_than_the_lease_loses_a_lock() -> Result {
    let [client, other] = Backend::memory().clients().await;
    let (faults, guard) = (client.faults()?, client.lock("a").await?);
    faults.start_outage();
    sleep(25 * SECOND).await;
    faults.end_outage();
    sleep(60 * SECOND).await;
    assert!(guard.is_held());

    faults.start_outage();
    let _next = other.lock("a").await?;
    assert_eq!(guard.loss_reason(), Some(LossReason::Expired));
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn disconnected_waiter_gets_no_handoff_until_it_reconnects() -> Result {
    let [client, other] = Backend::memory().clients().await;
    let guard = other.lock("a").await?;
    let waiter = tokio::spawn(client.lock("a").lock());
    wait_for_waiters(&other, "a", 1).await;
    client.faults()?.start_outage();
    guard.unlock().await?;
    sleep(3 * SECOND).await;
    assert!(!waiter.is_finished());
    client.faults()?.end_outage();
    Ok(waiter.await??.unlock().await?)
}

#[tokio::test(start_paused = true)]
async fn disconnected_cache_serves_no_stale_value() -> Result {
    let [client, other] = Backend::memory().clients().await;
    let cache = client.cache::<u32>("prices", 10);
    let load = |price| async move { Ok::<_, LockError>(price) };
    assert_eq!(*cache.get("boots", load(1)).await?, 1);
    client.faults()?.start_outage();
    drop(other.cache::<u32>("prices", 10).write("boots").await?);
    assert!(is_unavailable(cache.get("boots", load(2)).await));
    client.faults()?.end_outage();
    assert_eq!(*cache.get("boots", load(2)).await?, 2);
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn lose_lock_interrupts_only_this_clients_hold_on_that_name() -> Result {
    let [client, other] = Backend::memory().clients().await;
    let faults = client.faults()?;
    let bystanders = [client.lock("b").await?, other.rw_lock("a").read().await?];
    let work = async |_| {
        assert!(faults.lose_lock("a"));
        pending::<std::result::Result<(), LockError>>().await
    };
    let result = client.rw_lock("a").read().call(work).await;
    assert!(
        matches!(result, Err(LockError::Interrupted { reason, .. }) if reason == LossReason::Forgotten)
    );
    assert!(!faults.lose_lock("a"));
    assert_eq!(other.inspect("a").await?[0].holders.len(), 1);
    sleep(60 * SECOND).await;
    assert!(bystanders.iter().all(|guard| guard.is_held()));
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn lazy_client_waits_for_the_end_of_an_outage() -> Result {
    let client = Client::connect("memory://").lazy()?;
    client.faults()?.start_outage();
    assert!(is_unavailable(client.lock("a").try_lock().await));
    client.faults()?.end_outage();
    assert!(client.lock("a").try_lock().await?.is_some());
    Ok(())
}

#[tokio::test]
async fn lazy_connect_validates_the_settings() {
    let lazy = |url| Connect::lazy(Client::connect(url));
    for url in ["memory://?lease=1ms", "memory://?typo=1", "unknown://"] {
        assert!(lazy(url).is_err_and(|error| !error.is_retryable()), "{url}");
    }
}
