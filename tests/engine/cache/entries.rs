//! How long a cached value lasts, and what frees it.

use std::future::{pending, ready};
use std::sync::Arc;
use std::time::Duration;

use client_support::caches::{Counter, get_or, setup};
use futures_util::FutureExt;
use lockwright::{Cache, LockError, Owner};
use support::logs;
use tokio::time::{Instant, sleep};

use crate::{MILLI, Result, SECOND};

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
    let removals: [fn(&Cache<u32>); 2] =
        [|cache| cache.invalidate_locally("a"), Cache::clear_locally];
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
    let cache = cache.max_age(Duration::MAX);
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
    cache.clear_locally();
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
