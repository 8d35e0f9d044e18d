//! Values that are reloaded in the background.

use std::time::Duration;

use client_support::caches::{cached, get_or, load_of, start_refresh};
use client_support::harness::Backend;
use support::time::{eventually, with_timeout};
use tokio::time::sleep;

use crate::{MILLI, Result};

pub async fn old_hit_returns_at_once_and_reloads(backend: &Backend) -> Result {
    let [client, other] = backend.clients().await;
    let cache = client.cache("c", 8).refresh_after(Duration::ZERO);
    let single = client.rw_lock("single").cached();
    cache.get("a", load_of(1)).await?;
    single.get(load_of(1)).await?;
    assert_eq!(get_or(&cache, "a", 2).await, 1);
    let single = single.refresh_after(Duration::ZERO);
    assert_eq!(*single.get_with(|| load_of(2)).await?, 1);
    // After a stall, it takes another hit to start a refresh.
    with_timeout("the refreshes", async {
        while get_or(&cache, "a", 2).await != 2 || *single.get_with(|| load_of(2)).await? != 2 {
            sleep(10 * MILLI).await;
        }
        anyhow::Ok(())
    })
    .await?;

    // The new value has a lock of its own.
    other.rw_lock("c:a").write().await?.unlock().await?;
    assert_eq!(get_or(&cache, "a", 3).await, 3);
    Ok(())
}

pub async fn write_during_a_refresh_waits_and_prevails(backend: &Backend) -> Result {
    let [client, other] = backend.clients().await;
    let cache = client.cache("c", 8).refresh_after(Duration::ZERO);
    cache.get("a", load_of(1)).await?;
    let finish = with_timeout("the refresh", start_refresh(&cache, "a")).await?;
    let write = tokio::spawn(other.rw_lock("c:a").write().lock());
    eventually("the invalidation", || cached(&cache, "a").is_none()).await;
    // On a slow machine, the writer may have cancelled the refresh by now.
    assert!(!write.is_finished() || finish.is_closed());
    let _ = finish.send(2);
    with_timeout("the write", write).await??.unlock().await?;
    assert_eq!(get_or(&cache, "a", 3).await, 3);
    Ok(())
}
