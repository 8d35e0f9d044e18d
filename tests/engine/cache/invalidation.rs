//! `invalidate_everywhere`, and the write lock of a single value.

use client_support::caches::{cached, get, get_or, load_of, setup, timed};
use lockwright::{LoadError, LockError};
use tokio::time::sleep;

use crate::{Result, SECOND};

#[tokio::test(start_paused = true)]
async fn invalidation_waits_for_a_running_load_and_discards_its_value() -> Result {
    let (cache, _, other) = setup(8).await;
    for (key, writer) in [("local", cache.clone()), ("remote", other.cache("c", 8))] {
        let (old, ()) = tokio::join!(get(&cache, key, 1, 3 * SECOND), async {
            sleep(SECOND).await;
            assert_eq!(timed(writer.invalidate_everywhere(key)).await, (Ok(()), 2));
            assert_eq!(get_or(&cache, key, 2).await, 2);
        });
        assert_eq!((*old?, cached(&cache, key)), (1, Some(2)));
    }
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn invalidation_reenters_a_write_of_its_key() -> Result {
    let (cache, _, other) = setup(8).await;
    let writer = other.cache::<u32>("c", 8);
    for lock in [writer.write("a"), writer.write_all(["a", "b"])] {
        get_or(&cache, "a", 1).await;
        let writer = writer.clone();
        let write = lock.call_to_completion(async move |held| {
            writer.invalidate_everywhere("a").await.map(|()| held.is_held())
        });
        assert_eq!(timed(write).await, (Ok(true), 0));
        assert_eq!(cached(&cache, "a"), None);
    }
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn invalidation_fails_at_once_within_the_load_of_its_key() {
    let cache = setup(8).await.1.cache::<()>("c", 8);
    let load = || cache.invalidate_everywhere("a");
    let shared = LoadError::Load(LockError::Deadlock.into());
    assert_eq!(timed(cache.get_with("a", load)).await, (Err(shared), 0));
    assert_eq!(
        timed(cache.get("a", load())).await,
        (Err(LockError::Deadlock), 0)
    );
    assert!(cache.get_with("b", load).await.is_ok());
}

#[tokio::test(start_paused = true)]
async fn invalidation_fails_in_an_outage_and_can_be_repeated() -> Result {
    let (cache, _, other) = setup(8).await;
    let writer = other.cache::<u32>("c", 8).keyed::<u64>();
    get_or(&cache, "7", 1).await;
    other.faults()?.start_outage();
    let result = writer.invalidate_everywhere(&7).await;
    assert!(matches!(result, Err(LockError::Unavailable(_))));
    other.faults()?.end_outage();
    assert_eq!(get_or(&cache, "7", 2).await, 1);
    tokio::spawn(writer.invalidate_everywhere(&7)).await??;
    assert_eq!(get_or(&cache, "7", 2).await, 2);
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn write_of_a_single_value_reaches_every_client_and_has_its_lease() -> Result {
    let (_, one, other) = setup(8).await;
    let values = [one, other].map(|client| client.rw_lock("a").cached());
    for version in 0..3 {
        for value in &values {
            assert_eq!(*value.get(load_of(version)).await?, version);
        }
        values[0].write().await?.unlock().await?;
    }
    // The lock is free now, so neither write starts with the short lease of a handoff.
    let guard = values[0].write().await?;
    assert!(guard.remaining() > 20 * SECOND);
    guard.unlock().await?;
    let short = values[0].clone().lease(3 * SECOND);
    assert!(short.write().await?.remaining() <= 3 * SECOND);
    Ok(())
}
