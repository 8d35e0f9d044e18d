//! The expiry of entries that no lookup uses.

use std::future::ready;
use std::sync::{Arc, Weak};
use std::time::Duration;

use client_support::caches::{cached, get, get_or, load_of, setup, start_refresh, try_get};
use client_support::clients::wait_until_no_locks;
use lockwright::Cache;
use tokio::runtime::Handle;
use tokio::time::{advance, sleep};

use crate::{HOUR, MILLI, Result, SECOND};

const LIMIT: Duration = Duration::from_secs(10);

/// The manual's bound.
fn latest(limit: Duration) -> Duration {
    limit + limit / 2 + SECOND
}

#[tokio::test(start_paused = true)]
async fn value_and_lock_are_freed_within_the_bound_without_a_call() -> Result {
    for limit in [2 * MILLI, 401 * MILLI, LIMIT, 60 * SECOND] {
        // The last hit comes at any phase of the scans, and with any count of earlier hits.
        for hits in 0..12 {
            let (cache, _, other) = setup(8).await;
            let cache = cache.max_idle(limit);
            let value = Arc::downgrade(&cache.get("a", load_of(1)).await?);
            for _ in 0..hits {
                sleep(limit / 9).await;
                assert_eq!(cached(&cache, "a"), Some(1));
            }
            sleep(limit - MILLI).await;
            assert_eq!(value.strong_count(), 1, "{limit:?}, {hits} hits");
            sleep(latest(limit) - limit).await;
            assert_eq!(value.strong_count(), 0, "{limit:?}, {hits} hits");
            assert!(other.inspect("c:a").await?.is_empty());
        }
    }
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn every_kind_of_lookup_keeps_its_entry() -> Result {
    let cache = setup(8).await.0.max_idle(LIMIT);
    for key in ["a", "b", "c", "d", "unused"] {
        get_or(&cache, key, 1).await;
    }
    for _ in 0..12 {
        sleep(LIMIT - MILLI).await;
        assert_eq!(get_or(&cache, "a", 2).await, 1);
        assert_eq!(try_get(&cache, "b", 2).await?, 1);
        assert_eq!(cached(&cache, "c"), Some(1));
        assert_eq!(
            cache.get_many_with(["d"], |_| ready(anyhow::Ok([]))).await?.len(),
            1
        );
    }
    assert_eq!(cache.entry_count(), 4);
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn neither_a_slow_load_nor_a_stall_makes_an_entry_expire_early() -> Result {
    let cache = setup(8).await.0.lease(HOUR).max_idle(LIMIT);
    get(&cache, "a", 1, 2 * LIMIT).await?;
    sleep(LIMIT - MILLI).await;
    assert_eq!(cached(&cache, "a"), Some(1));
    tokio::join!(biased; advance(5 * LIMIT), async { cached(&cache, "a") });
    sleep(LIMIT - MILLI).await;
    assert_eq!(cached(&cache, "a"), Some(1));
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn late_refresh_does_not_restore_an_expired_entry() -> Result {
    let (cache, _, other) = setup(8).await;
    let cache = cache.max_idle(LIMIT).refresh_after(SECOND);
    get_or(&cache, "a", 1).await;
    let finish = start_refresh(&cache, "a").await?;
    sleep(latest(LIMIT)).await;
    let _ = finish.send(2);
    sleep(SECOND).await;
    assert_eq!(cache.entry_count(), 0);
    assert!(other.inspect("c:a").await?.is_empty());
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn shortest_limit_applies_to_all_clones_however_often_it_is_set() {
    let cache = setup(8).await.0;
    get_or(&cache, "a", 1).await;
    for _ in 0..latest(LIMIT).as_secs() {
        drop(cache.clone().keyed::<u8>().max_idle(HOUR).max_idle(LIMIT).max_idle(HOUR));
        sleep(SECOND).await;
    }
    assert_eq!(cache.entry_count(), 0);
}

#[tokio::test(start_paused = true)]
async fn any_limit_survives_max_weight() {
    for (limit, weight) in [(Duration::ZERO, 0), (LIMIT, 0), (Duration::MAX, 5)] {
        let cache = setup(8).await.0.max_idle(limit).max_weight(100, |_, value| *value);
        get_or(&cache, "a", 5).await;
        sleep(latest(LIMIT)).await;
        assert_eq!(cache.weighted_size(), weight);
    }
}

#[tokio::test(start_paused = true)]
async fn dropped_cache_leaves_no_task_or_lock() {
    let (cache, client, _other) = setup(8).await;
    let tasks = || Handle::current().metrics().num_alive_tasks();
    get_or(&cache, "a", 1).await;
    drop(cache.max_idle(HOUR));
    wait_until_no_locks(&client).await;
    sleep(HOUR).await;
    let before = tasks();
    drop(client.cache::<u32>("c", 8).max_idle(HOUR));
    sleep(SECOND).await;
    assert_eq!(tasks(), before);
}

enum Value {
    Sound,
    PanicsOnDrop,
}

impl Drop for Value {
    fn drop(&mut self) {
        assert!(matches!(self, Self::Sound), "a value's `Drop` panics");
    }
}

async fn insert(cache: &Cache<Value>, key: &str, value: Value) -> Weak<Value> {
    Arc::downgrade(&cache.get_with(key, || ready(anyhow::Ok(value))).await.unwrap())
}

#[tokio::test(start_paused = true)]
async fn expiry_continues_after_a_panic_in_drop() -> Result {
    let (_, client, _other) = setup(8).await;
    let cache = client.cache("fragile", 200).max_idle(LIMIT);
    // With more keys than shards, one step of a scan drops several. A second panic during the
    // unwinding would abort the process.
    for count in [1, 100] {
        for key in 0..count {
            insert(&cache, &key.to_string(), Value::PanicsOnDrop).await;
        }
        insert(&cache, "sound", Value::Sound).await;
        sleep(latest(LIMIT)).await;
        assert_eq!(cache.entry_count(), 0);
        assert!(client.inspect("fragile:*").await?.is_empty());
    }
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn written_values_are_freed_after_a_panic_in_drop() -> Result {
    let (_, client, other) = setup(8).await;
    let cache = client.cache("fragile", 8);
    let writer = other.cache::<Value>("fragile", 1);
    for _ in 0..2 {
        let value = insert(&cache, "a", Value::PanicsOnDrop).await;
        writer.write("a").await?.unlock().await?;
        sleep(SECOND).await;
        assert_eq!(value.strong_count(), 0);
    }
    for key in ["a", "b"] {
        insert(&cache, key, Value::PanicsOnDrop).await;
    }
    writer.clear_everywhere().await?;
    sleep(SECOND).await;
    assert_eq!(cache.entry_count(), 0);
    Ok(())
}
