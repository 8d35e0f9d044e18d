//! What 0.1.5 added. It has no new flags or Cargo features.

#[cfg(feature = "cli")]
mod cli;
mod signatures;
#[cfg(any(feature = "mysql", feature = "postgres"))]
mod sockets;
mod telemetry;
mod values;

use std::collections::HashMap;

use futures_util::FutureExt;

use super::*;

async fn connect(backend: &str) -> TestResult<Client> {
    Ok(Client::connect(format!("memory://public-api-{backend}")).await?)
}

fn load(value: u8) -> impl Future<Output = Result<u8, LockError>> {
    ready(Ok(value))
}

#[tokio::test(start_paused = true)]
async fn fail_fast_does_not_wait_out_an_outage() -> TestResult {
    let (client, other) = (connect("fail-fast").await?, connect("fail-fast").await?);
    let (lock, faults) = (client.lock("a").fail_fast(), client.faults()?);
    let (guard, _busy) = (lock.lock().await?, other.lock("b").await?);
    let waiter = tokio::spawn(client.lock("b").fail_fast().lock());
    snapshot_with_waiters(&other, "b", 1).await?;

    faults.start_outage();
    let waited = timeout(SHORT, waiter).await??;
    assert!(
        matches!(waited, Err(LockError::Unavailable(_))),
        "{waited:?}"
    );
    timeout(SHORT, guard.unlock()).await??;
    let refused = lock.lock().now_or_never();
    assert!(
        matches!(refused, Some(Err(LockError::Unavailable(_)))),
        "{refused:?}"
    );

    faults.end_outage();
    timeout(LONG, other.lock("a").lock()).await??.unlock().await?;
    Ok(lock.await?.unlock().await?)
}

#[tokio::test(start_paused = true)]
async fn typed_key_has_the_lock_of_its_text() -> TestResult {
    let (reader, writer) = (connect("typed").await?, connect("typed").await?);
    let untyped = reader.cache::<u8>("users", 8);
    let cache = untyped.clone().keyed::<u64>();
    assert_eq!(*cache.get_with(&7, || load(1)).await?, 1);
    assert_eq!(untyped.get_if_cached("7"), Some(Arc::new(1)));

    let only_even = |keys: Vec<u64>| {
        let found = keys.into_iter().filter(|key| key.is_multiple_of(2));
        ready(Ok::<_, LockError>(found.map(|key| (key, 2))))
    };
    let found = cache.get_many_with([7, 8, 9], only_even).await?;
    assert_eq!(found, HashMap::from([(7, Arc::new(1)), (8, Arc::new(2))]));

    writer.rw_lock("users:7").write().await?.unlock().await?;
    assert_eq!(*cache.get(&7, load(3)).await?, 3);
    let theirs = writer.cache::<u8>("users", 8).keyed::<u64>();
    assert_eq!(theirs.write(&7).await?.name(), "users:7");
    theirs.write_all([8]).await?.unlock().await?;
    assert_eq!([7, 8].map(|key| cache.get_if_cached(&key)), [None, None]);
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn old_hit_is_returned_and_then_refreshed() -> TestResult {
    let client = connect("refreshed").await?;
    let cache = client.cache::<u8>("prices", 1).refresh_after(LONG);
    let cached = client.rw_lock("settings").cached::<u8>().refresh_after(LONG);
    for (pause, loaded, expected) in [(SHORT, 1, 1), (SHORT, 2, 1), (LONG, 3, 1), (SHORT, 4, 3)] {
        sleep(pause).await;
        assert_eq!(*cache.get_with("ink", || load(loaded)).await?, expected);
        assert_eq!(*cached.get_with(|| load(loaded)).await?, expected);
    }
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn loaded_after_only_tightens() -> TestResult {
    let client = connect("bounded").await?;
    let cache = client.cache::<u8>("prices", 1);
    let cached = client.rw_lock("settings").cached::<u8>();
    let early = tokio::time::Instant::now();
    sleep(SHORT).await;
    tokio::try_join!(cache.get("ink", load(1)), cached.get(load(1)))?;
    sleep(SHORT).await;
    let late = tokio::time::Instant::now();
    sleep(SHORT).await;

    assert_eq!(
        *cache.clone().loaded_after(early).get("ink", load(2)).await?,
        1
    );
    let strict = cache.loaded_after(late).loaded_after(early).max_age(LONG);
    assert_eq!(*strict.get("ink", load(2)).await?, 2);
    assert_eq!(*cached.loaded_after(late).get(load(2)).await?, 2);
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn weight_stays_within_its_limit() -> TestResult {
    let plain = connect("weighed").await?.cache::<u8>("pages", 100);
    let cache = plain.max_weight(100, |key, value| key.len() as u32 + u32::from(*value));
    cache.get("home", load(26)).await?;
    assert_eq!(cache.weighted_size(), 30);
    assert_eq!(*cache.get("large", load(200)).await?, 200);
    assert_eq!(cache.get_if_cached("large"), None);
    for key in 0..10 {
        cache.get(&key.to_string(), load(29)).await?;
        assert!((30..=100).contains(&cache.weighted_size()));
    }
    Ok(())
}
