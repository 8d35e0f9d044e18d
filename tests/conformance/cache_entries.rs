//! How long a cached value lasts, and what frees it.

use std::future::{pending, ready};
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;
use lockwright::{Cache, LockError, Owner};
use tokio::time::{Instant, sleep};

use crate::cache_support::{Counter, get_or, load_of, setup};
use crate::clients::wait_until_no_locks;
use crate::harness::Backend;
use crate::support::logs;
use crate::support::time::with_timeout;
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
    cache.get("idle", load_of(1)).await?;
    let slow_load = async {
        let write = tokio::spawn(writer.rw_lock("c:busy").write().lock());
        sleep(5 * SECOND).await;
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

#[tokio::test(start_paused = true)]
async fn lookups_that_cache_nothing_evict_nothing() {
    let ((cache, ..), loads) = (setup(100).await, Counter::default());
    for key in 0..100 {
        get_or(&cache, &key.to_string(), 1).await;
    }
    for key in 100..300 {
        let key = key.to_string();
        assert!(cache.get_with(&key, || ready(Err(()))).await.is_err());
        Owner::new().scope(get_or(&cache, &key, 1)).await;
    }
    for key in 0..100 {
        assert_eq!(get_or(&cache, &key.to_string(), 2).await, 1);
    }

    // Nor is a running load evicted.
    let slow = || cache.get_with("slow", || loads.load(50 * SECOND));
    let (first, second) = tokio::join!(biased; slow(), async {
        for key in 300..1300 {
            get_or(&cache, &key.to_string(), 1).await;
        }
        slow().await
    });
    assert_eq!((*first.unwrap(), *second.unwrap()), (1, 1));
    assert_eq!(cache.entry_count(), 100);
}

#[tokio::test(start_paused = true)]
async fn invalidated_value_is_freed() -> Result {
    let (cache, client, other) = setup(8).await;
    let borrowing = client.cache("c", 8);
    let freed = Arc::downgrade(&cache.get_with("a", || ready(anyhow::Ok(1))).await?);
    let freed_later = Arc::downgrade(&borrowing.get("a", ready(anyhow::Ok(1))).await?);
    borrowing.get("b", ready(anyhow::Ok(1))).await?;
    other.lock("c:a").await?.unlock().await?;
    sleep(MILLI).await;
    assert_eq!(freed.strong_count(), 0);
    borrowing.get("b", pending::<Result<u32>>()).await?;
    assert_eq!(freed_later.strong_count(), 0);
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn invalidate_and_clear_also_discard_a_running_load() -> Result {
    let ((cache, client, _), loads) = (setup(8).await, Counter::default());
    let removals: [fn(&Cache<u32>); 2] = [|cache| cache.invalidate("a"), Cache::clear];
    get_or(&cache, "b", 1).await;
    for (remove, count) in removals.into_iter().zip([1, 0]) {
        let (loaded, ()) = tokio::join!(
            cache.get_with("a", || loads.load(2 * SECOND)),
            sleep(SECOND).map(|()| remove(&cache)),
        );
        loaded?;
        assert_eq!(get_or(&cache, "a", 7).await, 7);
        remove(&cache);
        assert_eq!(cache.entry_count(), count);
        assert_eq!(client.inspect("c:*").await?.len(), count);
    }
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn max_age_counts_from_the_start_of_the_load() -> Result {
    let ((cache, client, _), loads) = (setup(8).await, Counter::default());
    let cache = cache.max_age(10 * SECOND);
    cache.get_with("a", || loads.load(4 * SECOND)).await?;
    sleep(5 * SECOND).await;
    assert_eq!(get_or(&cache, "a", 7).await, 1);
    sleep(SECOND).await;
    assert_eq!(get_or(&cache, "a", 7).await, 7);

    let cached = client.rw_lock("b").cached().max_age(10 * SECOND);
    let value = cached.get_with(|| loads.load(Duration::ZERO)).await?;
    let started = Instant::now();
    cached.changed(&value).await;
    assert_eq!(started.elapsed().as_secs(), 10);
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn entries_outlast_their_long_lease() -> Result {
    let (cache, _, other) = setup(100).await;
    for key in 0..100 {
        get_or(&cache, &key.to_string(), 1).await;
    }
    sleep(1500 * SECOND).await;
    assert_eq!(other.inspect("c:*").await?.len(), 100);
    assert_eq!(get_or(&cache, "7", 2).await, 1);
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn lost_volume_lease_withholds_its_entries_without_a_warning() -> Result {
    let _logs = logs::collect();
    let (cache, _, other) = setup(8).await;
    get_or(&cache, "a", 1).await;
    get_or(&cache, "b", 1).await;
    let volumes = other.inspect("lockwright:volume:*").await?;
    other.force_release(&volumes[0]).await?;
    sleep(MILLI).await;
    assert_eq!(cache.get_if_cached("b"), None);
    other.rw_lock("c:a").write().await?.unlock().await?;
    assert_eq!(get_or(&cache, "a", 2).await, 2);
    assert_eq!(get_or(&cache, "a", 3).await, 2);
    assert_eq!(get_or(&cache, "b", 2).await, 1);
    assert_ne!(
        other.inspect("lockwright:volume:*").await?[0].name,
        volumes[0].name
    );
    let lines = logs::thread_lines();
    assert!(
        lines.iter().all(|line| line.starts_with("DEBUG") || line.starts_with("TRACE")),
        "{lines:?}"
    );
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn entries_removed_during_an_outage_are_released_afterwards() -> Result {
    let (cache, client, other) = setup(100).await;
    for key in 0..100 {
        get_or(&cache, &key.to_string(), 1).await;
    }
    client.faults()?.start_outage();
    cache.clear();
    sleep(5 * SECOND).await;
    client.faults()?.end_outage();
    sleep(SECOND).await;
    assert_eq!(other.inspect("c:*").await?, []);
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn lookup_of_a_cached_key_fails_after_unavailable_after() -> Result {
    let (cache, client, _) = setup(10).await;
    let get = || cache.get("a", async { Ok::<_, LockError>(1) });
    get().await?;
    client.faults()?.start_outage();
    sleep(MILLI).await;
    // The cache's lease ends during this wait, which must not restart it.
    let started = Instant::now();
    assert!(matches!(get().await, Err(LockError::Unavailable(_))));
    assert_eq!(started.elapsed().as_secs(), 10);
    Ok(())
}
