//! The load that concurrent callers share, and how long they wait for it.

use std::future::{pending, ready};
use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;

use client_support::caches::{Counter, get, get_or, is_timeout, setup, timed};
use futures_util::future::join_all;
use futures_util::{FutureExt, StreamExt, TryFutureExt, stream};
use lockwright::{LoadError, LockError, Owner};
use tokio::time::{sleep, timeout};

use crate::{HOUR, MILLI, Result, SECOND};

#[tokio::test(start_paused = true)]
async fn load_starts_only_under_the_read_lock() -> Result {
    let ((cache, _, other), row) = (setup(8).await, Counter::default());
    let guard = other.rw_lock("c:a").write().await?;
    let write = guard.run(sleep(SECOND).map(|()| row.0.store(7, SeqCst)));
    let eager_load = || ready(io::Result::Ok(row.get()));
    let (value, written) = tokio::join!(biased; cache.get_with("a", eager_load), write);
    assert_eq!((*value?, written), (7, Ok(())));
    // A load that had to queue is covered by the volume lease too.
    assert!(other.inspect("c:a").await?[0].holders[0].left > Some(300 * SECOND));
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn callers_share_one_error_of_their_type() {
    let ((cache, ..), loads) = (setup(8).await, Counter::default());
    let fail = || loads.load(SECOND).and_then(|_| ready(Err(io::Error::other("down"))));
    let (errors, other_type) = tokio::join!(
        biased;
        join_all((0..200).map(|_| cache.get_with("a", fail))),
        cache.get_with("a", || ready(Ok::<_, String>(5))),
    );
    assert_eq!((loads.get(), other_type), (1, Ok(Arc::new(5))));
    for error in errors {
        assert!(matches!(error, Err(LoadError::Load(error)) if error.to_string() == "down"));
    }
}

#[tokio::test(start_paused = true)]
async fn load_outlives_impatient_callers() {
    let ((cache, ..), loads) = (setup(8).await, Counter::default());
    let get = || timeout(400 * MILLI, cache.get_with("a", || loads.load(600 * MILLI)));
    assert!(get().await.is_err());
    assert_eq!(*get().await.unwrap().unwrap(), 1);
    assert_eq!(loads.get(), 1);
}

#[tokio::test(start_paused = true)]
async fn panic_reaches_only_the_caller_that_started_the_load() {
    let (cache, ..) = setup(8).await;
    let panicking = || sleep(SECOND).map(|()| -> io::Result<u32> { panic!("in the load") });
    let leader = std::panic::AssertUnwindSafe(cache.get_with("a", panicking)).catch_unwind();
    let (leader, follower) = tokio::join!(biased; leader, get_or(&cache, "a", 2));
    assert!(leader.is_err());
    assert_eq!(follower, 2);
}

/// Whatever the moment, the key must stay readable and writable.
#[tokio::test(start_paused = true)]
async fn lookup_and_write_survive_cancellation_at_every_await() -> Result {
    for polls in 0..12 {
        let ((cache, _, other), loads) = (setup(8).await, Counter::default());
        let write = cache.write("a");
        let mut both = Box::pin(async {
            let _ = cache.get_with("a", || loads.load(MILLI)).await;
            let work = |_| loads.load(MILLI).err_into::<anyhow::Error>();
            let _ = write.call_to_completion(work).await;
            pending::<()>().await;
        });
        for _ in 0..polls {
            (&mut both).now_or_never();
            sleep(MILLI / 2).await;
        }
        drop(both);
        timeout(SECOND, other.lock("c:a").lock()).await??.unlock().await?;
        assert_eq!(get_or(&cache, "a", 9).await, 9);
    }
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn callers_that_hold_locks_share_a_slow_load() {
    let ((cache, client, _), loads) = (setup(8).await, Counter::default());
    let get = |_| cache.get_with("a", || loads.load(10 * SECOND));
    let values = join_all((0..20).map(|n| client.lock(n.to_string()).with(get))).await;
    assert!(values.iter().all(|value| matches!(value, Ok(Ok(_)))));
    assert_eq!(loads.get(), 1);
}

#[tokio::test(start_paused = true)]
async fn body_of_a_buffered_loop_can_look_up_its_items() {
    let (cache, ..) = setup(100).await;
    let load = |key: u32| sleep(10 * key * MILLI).map(move |()| Ok::<_, LockError>(key));
    let look_up = async |key: u32| *cache.get(&key.to_string(), load(key)).await.unwrap();
    let mut items = stream::iter(0..8).map(&look_up).buffered(4);
    while let Some(item) = items.next().await {
        assert_eq!(timed(look_up(item + 2)).await, (item + 2, 0));
    }
}

#[tokio::test(start_paused = true)]
async fn lookup_errors_name_their_lock_and_show_their_causes() -> Result {
    let (cache, client, _) = setup(100).await;
    let cause = anyhow::anyhow!("connection reset").context("select price");
    let failed = cache.get_with("a", || ready(Err(cause))).await.unwrap_err();
    assert!(!failed.is_retryable());
    assert_eq!(
        format!("{:#}", anyhow::Error::new(failed)),
        "select price: connection reset"
    );

    client.faults()?.start_outage();
    let unavailable = get(&cache, "boots", 1, MILLI).await.unwrap_err();
    assert!(unavailable.is_retryable());
    assert!(unavailable.to_string().contains("c:boots"), "{unavailable}");
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn hung_load_is_replaced() -> Result {
    for (read_through_after, expected) in [(Some(200 * MILLI), 1), (None, 60)] {
        let (cache, ..) = setup(100).await;
        assert!(timeout(MILLI, get(&cache, "a", 1, 9 * HOUR)).await.is_err());
        let later =
            read_through_after.map_or(cache.clone(), |it| cache.clone().read_through_after(it));
        let (value, waited) = timed(get(&later, "a", 2, MILLI)).await;
        assert_eq!((*value?, waited), (2, expected));
        assert_eq!(*get(&cache, "a", 3, MILLI).await?, 2);
    }
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn lookup_behind_a_writer_times_out() -> Result {
    let (cache, client, other) = setup(100).await;
    let _writer = other.lock("c:a").await?;
    let lookup = || timed(get(&cache, "a", 1, MILLI));
    let in_unwanted_lock = client.lock("b").with(|_| lookup());
    let (leader, follower) = tokio::join!(lookup(), in_unwanted_lock);
    for (result, waited) in [leader, follower?] {
        assert!(
            is_timeout(&result) && waited == 120,
            "{result:?} after {waited} s"
        );
    }
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn load_does_not_stay_inside_the_lock_of_a_caller_that_gave_up() -> Result {
    let ((cache, client, _), loads) = (setup(8).await, Counter::default());
    let (ledger, counter) = (client.lock("ledger"), loads.clone());
    let load = || {
        ledger.call(|_| {
            sleep(2 * SECOND).then(move |()| counter.load(MILLI).err_into::<anyhow::Error>())
        })
    };
    let work = async |_| {
        assert!(timeout(SECOND, cache.get_with("a", load)).await.is_err());
        sleep(5 * SECOND).await;
    };
    ledger.with(work).await?;
    assert_eq!(loads.get(), 0);
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn load_that_outlasts_the_deadline_fails_no_caller() {
    let (cache, ..) = setup(8).await;
    let values = join_all((0..5).map(|_| get(&cache, "a", 1, 150 * SECOND))).await;
    assert!(values.iter().all(|value| value.is_ok()), "{values:?}");
}

/// Each load is cancelled for a writer, and its callers start over.
#[tokio::test(start_paused = true)]
async fn deadline_is_never_reset() {
    let (cache, _, other) = setup(8).await;
    tokio::spawn(async move {
        loop {
            sleep(SECOND).await;
            drop(other.rw_lock("c:a").write().await);
        }
    });
    let lookups = join_all((0..20).map(|_| timed(get(&cache, "a", 1, 50 * SECOND)))).await;
    assert!(lookups.iter().all(|(result, _)| is_timeout(result)));
    // One caller may have started a load of its own by then.
    let late = lookups.iter().filter(|(_, waited)| *waited > 120).count();
    assert!(late <= 1, "{lookups:?}");
}

#[tokio::test(start_paused = true)]
async fn callers_that_cannot_share_an_error_do_not_load_one_at_a_time() {
    let (cache, ..) = setup(8).await;
    let fail = async || sleep(SECOND).map(|()| Err::<u32, _>(anyhow::anyhow!("down"))).await;
    let (results, waited) = timed(join_all((0..50).map(|_| cache.get("a", fail())))).await;
    assert!(results.iter().all(|result| result.is_err()));
    assert_eq!(waited, 3);
}

#[tokio::test(start_paused = true)]
async fn load_outlasts_its_volume_lease_unless_the_key_is_written() -> Result {
    for is_written in [false, true] {
        let (cache, client, other) = setup(8).await;
        let (single, faults) = (client.rw_lock("c:a").cached(), client.faults()?);
        let load = || sleep(12 * SECOND).map(|()| Ok::<_, LockError>(1));
        let outage = async {
            sleep(SECOND).await;
            faults.start_outage();
            let write = other.rw_lock("c:a").write();
            let write = async {
                if is_written {
                    write.await.is_ok()
                } else {
                    true
                }
            };
            assert!(tokio::join!(write, sleep(9 * SECOND)).0);
            faults.end_outage();
        };
        let owner = Owner::new();
        let owned = owner.scope(cache.get_with("a", load));
        let (keyed, single, owned, ()) = tokio::join!(
            cache.get_with("a", load),
            single.get_with(load),
            owned,
            outage
        );
        let expected = match is_written {
            true => Err(LoadError::Lock(LockError::Lost)),
            false => Ok(Arc::new(1)),
        };
        assert_eq!([&keyed, &single, &owned], [&expected; 3]);
        assert_eq!(cache.get_if_cached("a").is_some(), !is_written);
    }
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn error_of_a_hung_load_names_the_load() -> Result {
    let (cache, _, other) = setup(8).await;
    let write = async {
        sleep(SECOND).await;
        other.rw_lock("c:a").write().await
    };
    let (lookup, write) = tokio::join!(get(&cache, "a", 1, 3600 * SECOND), write);
    write?.unlock().await?;
    assert!(client_support::caches::is_timeout(&lookup));
    let message = lookup.unwrap_err().to_string();
    assert!(
        message.starts_with("the load of \"c:a\" was cancelled"),
        "{message}"
    );
    Ok(())
}
