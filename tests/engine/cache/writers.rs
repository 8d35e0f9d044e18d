//! How long a writer waits for a load, and the lookups behind that writer.

use std::future::pending;

use client_support::caches::{get, is_timeout, setup, timed};
use futures_util::FutureExt;
use futures_util::future::join_all;
use lockwright::Owner;
use support::logs;
use support::time::with_timeout_after;
use tokio::sync::oneshot;
use tokio::time::{sleep, timeout};

use crate::{HOUR, MILLI, Result, SECOND};

#[tokio::test(start_paused = true)]
async fn load_may_block_a_writer_for_a_lease() -> Result {
    let _logs = logs::collect();
    for (lease, expected) in [(None, 30), (Some(3), 5), (Some(120), 120)] {
        let (cache, _, other) = setup(100).await;
        let cache = lease.map_or(cache.clone(), |lease| cache.lease(lease * SECOND));
        let write = sleep(60 * SECOND).then(|()| timed(other.lock("c:a").lock().map(drop)));
        let (load, ((), waited)) = tokio::join!(get(&cache, "a", 1, HOUR), write);
        assert!(is_timeout(&load), "{load:?}");
        assert_eq!(waited, expected);
    }
    assert!(logs::thread_lines().iter().any(|line| line.contains("kept a writer waiting")));
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn load_that_may_read_through_gives_way_sooner() -> Result {
    let (cache, _, other) = setup(100).await;
    let cache = cache.read_through_after(SECOND);
    let write = sleep(MILLI).then(|()| timed(other.lock("c:a").lock().map(drop)));
    let (load, ((), waited)) = tokio::join!(get(&cache, "a", 1, HOUR), write);
    assert_eq!((*load?, waited, cache.entry_count()), (1, 5, 0));
    Ok(())
}

/// Another process starts a load every half second, whenever the writer lets it.
#[tokio::test(start_paused = true)]
async fn write_waits_for_one_load_or_for_two_slow_ones() -> Result {
    for (load, expected) in [(1200 * MILLI, 1), (4 * SECOND, 4), (8 * SECOND, 15)] {
        let (_, client, other) = setup(100).await;
        let loads = (0..60).map(async |index| {
            sleep(index * 500 * MILLI).await;
            get(&client.cache("c", 1).lease(10 * SECOND), "a", 1, load).await
        });
        let write = other.rw_lock("c:a").write();
        let write = sleep(MILLI).then(|()| timed(write.lock().map(drop)));
        let (loads, ((), waited)) = tokio::join!(join_all(loads), write);
        assert!(loads.iter().all(|it| it.is_ok()), "{loads:?}");
        assert!(
            waited <= expected + u64::from(load > 5 * SECOND),
            "{waited} s for {load:?}"
        );
    }
    Ok(())
}

/// The callers of the cancelled load start another, which hangs too.
#[tokio::test(start_paused = true)]
async fn hung_process_does_not_stall_the_lookups_of_others() -> Result {
    let (sick, _, other) = setup(100).await;
    let healthy = other.cache("c", 100);
    for _ in 0..3 {
        let sick = sick.clone();
        tokio::spawn(async move { get(&sick, "a", 1, HOUR).await });
    }
    sleep(MILLI).await;
    let write = tokio::spawn(timed(healthy.write("a").lock().map(drop)));
    while !write.is_finished() {
        let (value, waited) = timed(get(&healthy, "a", 2, MILLI)).await;
        assert!(value.is_ok() && waited < 6, "{value:?} after {waited} s");
        sleep(100 * MILLI).await;
    }
    assert_eq!(write.await?.1, 30);
    Ok(())
}

/// The load ends after the last of the writer's regular checks.
#[tokio::test(start_paused = true)]
async fn writer_that_has_stepped_aside_returns_before_its_timeout() -> Result {
    for millis in [7050, 7450] {
        let (cache, _, other) = setup(100).await;
        let write = other.rw_lock("c:a").write().timeout((millis + 100) * MILLI);
        let write = sleep(MILLI).then(|()| write.lock());
        let listing = sleep(6500 * MILLI).then(|()| other.inspect("c:a"));
        let (_, guard, listing) = tokio::join!(get(&cache, "a", 1, millis * MILLI), write, listing);
        assert_eq!(listing?[0].waiters, [], "the writer should be aside");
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
    assert_eq!(timed(other.lock("c:a").lock().map(drop)).await.1, 30);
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

/// The first load blocks its thread, so it cannot be cancelled, and fails after the write.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn lookup_after_a_write_does_not_share_an_earlier_error() -> Result {
    let (cache, _, other) = setup(8).await;
    let (cache, (report, started)) = (cache.lease(5 * SECOND), oneshot::channel());
    let (resume, resumed) = oneshot::channel::<()>();
    let no_row = async move {
        let _ = report.send(());
        let _ = tokio::task::block_in_place(|| resumed.blocking_recv());
        Err("no such row")
    };
    let second = async {
        started.await?;
        other.rw_lock("c:a").write().await?.unlock().await?;
        let lookup = cache.get_with("a", async || Ok::<_, &str>(1));
        anyhow::Ok(tokio::join!(biased; lookup, async { drop(resume) }).0)
    };
    let both = async { tokio::join!(cache.get_with("a", || no_row), second) };
    let (first, second) = with_timeout_after("the lookups", 6 * SECOND, both).await;
    assert!(first.is_err());
    assert_eq!(second?.ok().as_deref(), Some(&1));
    Ok(())
}
