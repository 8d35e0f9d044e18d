//! Caches with a limit on their weight. Each value is its own weight.

use std::future::ready;

use client_support::caches::{get_or, setup};
use client_support::harness::Backend;
use lockwright::{Cache, LockError};
use tokio::time::sleep;

use crate::{Result, SECOND};

async fn weighted(capacity: usize) -> Cache<u32> {
    setup(capacity).await.0.max_weight(100, |_, value| *value)
}

#[tokio::test(start_paused = true)]
async fn heavy_value_is_returned_and_displaces_nothing() -> Result {
    let cache = weighted(2).await;
    get_or(&cache, "a", 60).await;
    get_or(&cache, "b", 40).await;
    assert_eq!(get_or(&cache, "heavy", 101).await, 101);
    assert_eq!(get_or(&cache, "heavy", u32::MAX).await, u32::MAX);
    assert_eq!((cache.entry_count(), cache.weighted_size()), (2, 100));
    sleep(SECOND).await;
    assert!(cache.write("heavy").try_lock().await?.is_some());
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn refreshed_value_is_weighed_again() {
    let cache = weighted(8).await.refresh_after(SECOND);
    get_or(&cache, "other", 30).await;
    for (value, total) in [(10, 40), (70, 100), (71, 71), (101, 0)] {
        get_or(&cache, "a", value).await;
        sleep(2 * SECOND).await;
        assert_eq!(cache.weighted_size(), total);
    }
}

#[tokio::test(start_paused = true)]
async fn number_of_entries_is_still_limited() {
    let (cache, plain) = (weighted(3).await, setup(3).await.0);
    for key in ["a", "b", "c", "d"] {
        get_or(&cache, key, 0).await;
        get_or(&plain, key, 0).await;
    }
    assert_eq!((cache.entry_count(), cache.weighted_size()), (3, 0));
    assert_eq!(plain.weighted_size(), 3);
}

#[tokio::test(start_paused = true)]
async fn weigher_gets_the_key_and_may_panic() {
    let cache = setup(8).await.0.max_age(SECOND).max_weight(100, |key, _| key.parse().unwrap());
    let clone = cache.clone();
    let lookup = tokio::spawn(async move { get_or(&clone, "no number", 1).await });
    assert!(lookup.await.unwrap_err().is_panic());
    get_or(&cache, "42", 1).await;
    assert_eq!(cache.weighted_size(), 42);
    sleep(SECOND).await;
    assert_eq!(cache.get_if_cached("42"), None);
}

/// The weigher's type must not make the drop of a cache use its values.
#[tokio::test(start_paused = true)]
async fn value_may_borrow_what_is_dropped_before_the_cache() -> Result {
    let cache = Backend::memory().client().await.cache("c", 1);
    let text = String::from("borrowed");
    let value = *cache.get("a", ready(Ok::<_, LockError>(text.as_str()))).await?;
    assert_eq!(value, "borrowed");
    Ok(())
}
