//! How long a writer waits for a load, and the lookups behind that writer.

use std::future::pending;

use futures_util::FutureExt;
use lockwright::{LockError, Owner};
use tokio::sync::oneshot;
use tokio::time::{sleep, timeout};

use crate::cache_support::{get, is_timeout, setup, timed, try_get};
use crate::harness::Backend;
use crate::support::logs;
use crate::support::time::{with_timeout, with_timeout_after};
use crate::{HOUR, MILLI, Result, SECOND};

pub async fn parked_lookup_blocks_neither_lookups_nor_writers(backend: &Backend) -> Result {
    let [one, other] = backend.clients().await;
    let (cache, (report, started)) = (one.cache("c", 8), oneshot::channel());
    let mut parked = Box::pin(cache.get("a", async {
        let _ = report.send(());
        pending::<Result<u32>>().await
    }));
    tokio::select! {
        Ok(()) = started => {}
        result = &mut parked => return result.map(drop),
    }
    assert_eq!(
        with_timeout("the lookup", try_get(&cache, "a", 1)).await?,
        1
    );

    let write = other.rw_lock("c:a").write().lock();
    let _guard = with_timeout_after("the write", 5 * SECOND, write).await?;
    let error = parked.await.expect_err("the load has lost its lock");
    assert!(
        matches!(error.downcast_ref(), Some(LockError::TimedOut { .. })),
        "{error}"
    );
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn load_gives_way_after_a_sixth_of_the_lease() -> Result {
    let _logs = logs::collect();
    for (lease, expected) in [(3, 5), (30, 5), (120, 20)] {
        let (cache, _, other) = setup(100).await;
        let cache = cache.lease(lease * SECOND);
        let write = sleep(60 * SECOND).then(|()| timed(other.lock("c:a").lock().map(drop)));
        let (load, ((), waited)) = tokio::join!(get(&cache, "a", 1, HOUR), write);
        assert!(is_timeout(&load), "{load:?}");
        assert_eq!(waited, expected);
    }
    assert!(logs::thread_lines().iter().any(|line| line.contains("kept a writer waiting")));
    Ok(())
}

/// Each load is slow enough for the writer to step aside, and another one starts meanwhile.
#[tokio::test(start_paused = true)]
async fn writer_steps_aside_only_twice() -> Result {
    let (_, client, other) = setup(100).await;
    let loads = (0..30).map(async |index| {
        sleep(index * 500 * MILLI).await;
        get(&client.cache("c", 1), "a", 1, 1200 * MILLI).await
    });
    let write = sleep(MILLI).then(|()| timed(other.rw_lock("c:a").write().lock().map(drop)));
    let (_, ((), waited)) = tokio::join!(futures_util::future::join_all(loads), write);
    assert!((2..=4).contains(&waited), "{waited} s");
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn writer_that_has_stepped_aside_returns_before_its_timeout() -> Result {
    for load_millis in [450, 850] {
        let (cache, _, other) = setup(100).await;
        let write = other.rw_lock("c:a").write().timeout((load_millis + 100) * MILLI);
        let write = sleep(MILLI).then(|()| write.lock());
        let (_, guard) = tokio::join!(get(&cache, "a", 1, load_millis * MILLI), write);
        guard?.unlock().await?;
    }
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn parked_load_gives_way_to_a_writer() -> Result {
    let (cache, _, other) = setup(100).await;
    let owner = Owner::new();
    let load = || cache.get("a", pending::<Result<u32>>());
    let mut parked = Box::pin(futures_util::future::join(load(), owner.scope(load())));
    assert!(timeout(SECOND, &mut parked).await.is_err());
    assert_eq!(timed(other.lock("c:a").lock().map(drop)).await.1, 5);
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn parked_reentry_into_a_load_ends_with_the_caches_lease() -> Result {
    let (cache, client, other) = setup(100).await;
    let owner = Owner::new();
    let mut parked = Box::pin(owner.scope(client.rw_lock("c:a").read()));
    let load = async { anyhow::Ok(u32::from((&mut parked).now_or_never().is_none())) };
    assert_eq!(
        *cache.get("a", load).await?,
        1,
        "the owner waits for its loan"
    );
    assert_eq!(timed(other.lock("c:a").lock().map(drop)).await.1, 6);
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn load_within_its_callers_lock_is_not_cancelled() -> Result {
    let (cache, _, other) = setup(100).await;
    let guard = cache.write("a").await?;
    tokio::spawn(other.lock("c:a").lock());
    assert_eq!(*guard.with(|_| get(&cache, "a", 1, 60 * SECOND)).await??, 1);
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn disconnect_does_not_count_as_a_waiting_writer() -> Result {
    let (cache, client, _) = setup(100).await;
    let faults = client.faults()?;
    let outage = sleep(SECOND).map(|()| (faults.start_outage(), faults.end_outage()));
    assert_eq!(
        *tokio::join!(get(&cache, "a", 1, 60 * SECOND), outage).0?,
        1
    );
    Ok(())
}
