//! `read_through_after`.

use std::future::ready;
use std::sync::atomic::{AtomicU32, Ordering::SeqCst};

use client_support::caches::{Counter, get, setup, timed};
use futures_util::FutureExt;
use lockwright::LockError;
use tokio::time::sleep;

use crate::{MILLI, Result, SECOND};

#[tokio::test(start_paused = true)]
async fn page_reads_through_once_for_all_its_keys() -> Result {
    let (cache, _, other) = setup(100).await;
    let _guard = other.cache::<u32>("c", 1).write_all(["a", "b", "c"]).await?;
    let (cache, mut queries) = (cache.read_through_after(SECOND), 0);
    let page = cache.get_many_with(["a", "b", "c"], |keys| {
        queries += 1;
        ready(anyhow::Ok(keys.into_iter().map(|key| (key, 1))))
    });
    let (page, waited) = timed(page).await;
    assert_eq!(
        (page?.len(), waited, queries, cache.entry_count()),
        (3, 1, 1, 0)
    );
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn load_that_reads_through_is_not_cached_or_joined() -> Result {
    let ((cache, _, other), loads) = (setup(8).await, Counter::default());
    let cache = cache.read_through_after(SECOND);
    let writer = other.lock("c:a").await?;
    let get = || cache.get_with("a", || loads.load(10 * SECOND));
    let (first, shared, late) = tokio::join!(get(), get(), sleep(2 * SECOND).then(|()| get()));
    assert_eq!((*first?, *shared?, *late?), (1, 1, 2));
    assert_eq!(cache.entry_count(), 0);
    writer.unlock().await?;
    assert_eq!((*get().await?, *get().await?), (3, 3));
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn lost_read_lock_fails_the_load_unless_it_may_read_through() -> Result {
    let ((cache, _, other), loads) = (setup(8).await, Counter::default());
    for (cache, is_ok) in [
        (cache.clone(), false),
        (cache.read_through_after(SECOND), true),
    ] {
        let (value, revoked) =
            tokio::join!(cache.get_with("a", || loads.load(9 * SECOND)), async {
                sleep(SECOND).await;
                other.force_release(&other.inspect("c:a").await?[0]).await
            });
        revoked?;
        assert_eq!((value.is_ok(), cache.entry_count()), (is_ok, 0));
    }
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn load_is_not_joined_after_a_disconnect() -> Result {
    let ((cache, client, _), loads) = (setup(8).await, Counter::default());
    let (cache, faults) = (cache.read_through_after(SECOND), client.faults()?);
    let get = || cache.get_with("a", || loads.load(9 * SECOND));
    let (before, after) = tokio::join!(get(), async {
        sleep(SECOND).await;
        faults.start_outage();
        sleep(SECOND).await;
        get().await
    });
    assert_eq!((*before?, *after?), (1, 2));
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn slow_load_is_repeated_rarely_and_still_fills_the_cache() {
    let (cache, loads) = (
        setup(100).await.0.read_through_after(100 * MILLI),
        AtomicU32::new(0),
    );
    let load = || {
        let number = loads.fetch_add(1, SeqCst);
        sleep(6 * SECOND).map(move |()| Ok::<_, LockError>(number))
    };
    let lookups = (0..700).map(|n| sleep(n * 10 * MILLI).then(|()| cache.get_with("a", load)));
    let values = futures_util::future::join_all(lookups).await;
    let from_first_load = values.into_iter().filter(|value| **value.as_ref().unwrap() == 0);
    assert_eq!((loads.load(SeqCst), from_first_load.count()), (3, 698));
}

#[tokio::test(start_paused = true)]
async fn each_caller_of_a_load_has_its_own_options() -> Result {
    let (patient, _, other) = setup(100).await;
    let quick = patient.clone().read_through_after(2 * SECOND);
    for (leader, follower, expected) in [(&patient, &quick, 2), (&quick, &patient, 9)] {
        let write = other.lock("c:a").await?.run(sleep(9 * SECOND));
        let followed = timed(get(follower, "a", 2, MILLI));
        let (led, (followed, waited), _) =
            tokio::join!(biased; get(leader, "a", 1, MILLI), followed, write);
        assert_eq!((*led?, *followed?, waited), (1, 2, expected));
    }

    let fresh = patient.clone().max_age(SECOND);
    let later = sleep(2 * SECOND).then(|()| get(&fresh, "b", 2, MILLI));
    let (first, later) = tokio::join!(get(&patient, "b", 1, 3 * SECOND), later);
    assert_eq!((*first?, *later?), (1, 2));
    Ok(())
}
