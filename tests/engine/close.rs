//! What `Client::close` waits for, and for how long.

use std::future::ready;

use client_support::caches::{get, setup, timed};
use futures_util::FutureExt;
use lockwright::{Client, LockError};
use tokio::runtime::Handle;
use tokio::time::{sleep, timeout};

use crate::{HOUR, MILLI, Result, SECOND};

#[tokio::test(start_paused = true)]
async fn write_that_outlasts_close_keeps_its_lock() -> Result {
    let (cache, client, other) = setup(8).await;
    let write = cache.write("a").call_to_completion(|_| sleep(15 * SECOND).map(anyhow::Ok));
    assert!(timeout(SECOND, write).await.is_err());
    client.close().await;
    assert!(other.lock("c:a").try_lock().await?.is_none());
    assert!(other.lock("c:a").try_lock_for(35 * SECOND).await?.is_some());
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn close_admits_only_the_callees_of_a_running_write() -> Result {
    let (cache, client, other) = setup(100).await;
    let (inner, ledger) = (cache.clone(), other.lock("ledger").await?);
    let running = cache.write("a").call_to_completion(|_| async move {
        sleep(2 * SECOND).await;
        let value = get(&inner, "b", 1, MILLI).await?;
        inner.write("c").call_to_completion(|_| ready(anyhow::Ok(*value))).await
    });
    let queued = client.lock("ledger").lock();
    let late = async {
        sleep(SECOND).await;
        drop(ledger);
        cache.write("d").call_to_completion(|_| ready(Ok(()))).await
    };
    let close = sleep(MILLI).then(|()| timed(client.close()));
    let (running, queued, late, ((), waited)) = tokio::join!(running, queued, late, close);
    assert_eq!((running?, waited), (1, 2));
    assert_eq!(
        (queued.err(), late),
        (Some(LockError::Closed), Err(LockError::Closed))
    );
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn closed_client_has_no_task() -> Result {
    let client = Client::connect("memory://").keep_free().await?;
    let cache = client.cache("c", 10);
    get(&cache, "a", 1, MILLI).await?;
    client.lock("retained").await?.unlock().await?;
    let _guard = client.lock("limited").max_hold(HOUR).await?;
    client.faults()?.start_outage();
    assert_eq!(timed(client.close()).await.1, 5);
    sleep(MILLI).await;
    assert_eq!(Handle::current().metrics().num_alive_tasks(), 0);
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn release_that_ends_with_its_lease_does_not_prolong_close() -> Result {
    let client = Client::connect("memory://").await?;
    let _guards = [
        client.lock("short").lease(4 * SECOND).await?,
        client.lock("long").await?,
    ];
    client.faults()?.start_outage();
    assert_eq!(timed(client.close()).await.1, 5);
    Ok(())
}
