//! How long a cached value lasts, and what frees it.

use client_support::caches::{fill, load_of};
use client_support::clients::wait_until_no_locks;
use client_support::harness::Backend;
use lockwright::{LockError, Owner};
use support::time::with_timeout;
use tokio::time::sleep;

use crate::{MILLI, Result, SECOND};

pub async fn write_invalidates_one_key(backend: &Backend) -> Result {
    let caches = backend.clients::<2>().await.map(|client| client.cache("c", 8));
    for version in 0..5 {
        for cache in &caches {
            assert_eq!(*cache.get("written", load_of(version)).await?, version);
            assert_eq!(*cache.get("untouched", load_of(version)).await?, 0);
        }
        // What the writer reads halfway through its update must not be cached.
        let write = caches[0].write("written").with(|_| caches[0].get("written", load_of(99)));
        assert_eq!(*with_timeout("the write", write).await??, 99);
    }
    Ok(())
}

pub async fn idle_expiry_releases_the_read_lock(backend: &Backend) -> Result {
    let client = backend.client().await;
    let cache = client.cache("c", 2).max_idle(100 * MILLI);
    cache.get("a", load_of(1)).await?;
    with_timeout("the expiry", async {
        while !client.inspect("c:a").await.unwrap().is_empty() {
            sleep(20 * MILLI).await;
        }
    })
    .await;
    assert_eq!(*cache.get("a", load_of(2)).await?, 2);
    Ok(())
}

pub async fn eviction_releases_the_read_lock(backend: &Backend) -> Result {
    let client = backend.client().await;
    let cache = client.cache("c", 2);
    for key in ["a", "b", "a", "c"] {
        cache.get(key, load_of(1)).await?;
    }
    with_timeout("the eviction", async {
        while !client.inspect("c:b").await.unwrap().is_empty() {
            sleep(MILLI).await;
        }
    })
    .await;
    assert_eq!(*cache.get("a", load_of(2)).await?, 1);
    assert_eq!(*cache.get("b", load_of(2)).await?, 2);
    drop(cache);
    let error = client.cache("c", 0).get("a", load_of(1)).await.unwrap_err();
    assert!(matches!(error.downcast()?, LockError::Refused(_)));
    wait_until_no_locks(&client).await;
    Ok(())
}

pub async fn idle_cache_gives_way_to_an_upgrade(backend: &Backend) -> Result {
    let [one, other] = backend.clients().await;
    let (cached, owner) = (other.rw_lock("a").cached(), Owner::new());
    cached.get(load_of(1)).await?;
    let _read = owner.scope(one.rw_lock("a").read()).await?;
    owner.scope(one.rw_lock("a").write()).await?.unlock().await?;
    assert_eq!(*cached.get(load_of(2)).await?, 2);
    Ok(())
}

/// The writer checks the volume lease many times while it waits for the load.
pub async fn live_reader_keeps_its_entries_beyond_one_lease(backend: &Backend) -> Result {
    let [reader, writer] = backend.clients().await;
    let cache = reader.cache("c", 8).lease(4 * SECOND);
    fill(&cache, "idle", 1).await?;
    let slow_load = async {
        // The writer waits past the end of the first lease, but not for the 5 s that cancel a load.
        sleep(2 * SECOND).await;
        let write = tokio::spawn(writer.rw_lock("c:busy").write().lock());
        sleep(3 * SECOND).await;
        assert!(!write.is_finished());
        anyhow::Ok(1)
    };
    cache.get("busy", slow_load).await?;
    assert_eq!(*cache.get("idle", load_of(2)).await?, 1);
    Ok(())
}

pub async fn escaped_reader_is_lost_before_a_writer_starts(backend: &Backend) -> Result {
    let [one, other] = backend.clients().await;
    let (cache, mut escaped) = (one.cache("c", 8), None);
    let load = async {
        escaped = Some(one.rw_lock("c:a").read().await?);
        anyhow::Ok(1)
    };
    cache.get("a", load).await?;
    let reader = escaped.expect("the load has run");
    drop(cache);
    // Without volume leases, the guard does not depend on the cache.
    let is_still_held = reader.is_held();
    let limit = if is_still_held {
        2 * SECOND
    } else {
        20 * SECOND
    };
    let writer = other.rw_lock("c:a").write().try_lock_for(limit).await?;
    assert_eq!(writer.is_none(), is_still_held);
    Ok(())
}
