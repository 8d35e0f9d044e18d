//! A cache's loads, eviction and writes. They are the client's, so these run in virtual time.

use std::future::{pending, ready};
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering::SeqCst};
use std::time::Duration;

use futures_util::future::{BoxFuture, join_all};
use futures_util::{FutureExt, TryFutureExt};
use lockwright::{Cache, Client, LoadError, Lock, LockError, Owner};
use tokio::time::{Instant, sleep, timeout};

use crate::harness::Backend;
use crate::support::logs;
use crate::support::time::with_timeout;
use crate::{MILLI, Result, SECOND};

/// Counts loads, or stands in for a row.
#[derive(Clone, Default)]
struct Counter(Arc<AtomicU32>);

impl Counter {
    fn get(&self) -> u32 {
        self.0.load(SeqCst)
    }

    /// Counts at once, and returns the new count after `delay`.
    fn load(&self, delay: Duration) -> impl Future<Output = io::Result<u32>> + use<> {
        let count = self.0.fetch_add(1, SeqCst) + 1;
        sleep(delay).map(move |()| Ok(count))
    }
}

async fn setup(capacity: usize) -> (Cache<u32>, Client, Client) {
    let [client, other] = Backend::memory().clients().await;
    (client.cache("c", capacity), client, other)
}

/// Returns the cached value, or caches `value`.
async fn get_or(cache: &Cache<u32>, key: &str, value: u32) -> u32 {
    let value = cache.get_with(key, || ready(io::Result::Ok(value))).await;
    *value.unwrap()
}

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
    let slow = || cache.get_with("slow", || loads.load(60 * SECOND));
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
        lines.iter().all(|line| line.starts_with("DEBUG")),
        "{lines:?}"
    );
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn load_reenters_its_own_lock_and_its_callers() -> Result {
    let (cache, client, _) = setup(8).await;
    let (ledger, key) = (client.lock("ledger"), client.rw_lock("c:a"));
    let load = || {
        let (ledger, key) = (ledger.clone(), key.clone());
        async move {
            // A reader that did not re-enter would queue behind this writer.
            tokio::spawn(key.write().lock());
            sleep(MILLI).await;
            let _guards = (ledger.await?, key.read().await?);
            assert_eq!(key.write().await.err(), Some(LockError::Deadlock));
            Ok::<_, LockError>(1)
        }
    };
    with_timeout("the work", ledger.with(|_| cache.get_with("a", load))).await??;

    // Within a write, a load can write too.
    let write = cache.write("b");
    let load = || write.lock().map_ok(|_| 1);
    with_timeout("the work", write.with(|_| cache.get_with("b", load))).await??;
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn follower_that_holds_what_the_load_needs_runs_its_own() -> Result {
    let (cache, client, other) = setup(8).await;
    let ledger = client.lock("ledger");
    let get = || cache.get_with("a", || ledger.lock().map_ok(|_| 1));
    let holder = ledger.lock().await?.with(|_| sleep(SECOND).then(|()| get()));
    let writer = sleep(MILLI).then(|()| other.lock("c:a").with(|_| async {}));
    let (holder, leader, writer) =
        with_timeout("the lookups", async { tokio::join!(holder, get(), writer) }).await;
    assert_eq!((*holder??, *leader?, writer?), (1, 1, ()));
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

/// Loads a key after the one that `next` names, if any.
fn chain(
    cache: Cache<u32>,
    key: u32,
    next: fn(u32) -> Option<u32>,
) -> BoxFuture<'static, Result<u32>> {
    Box::pin(async move {
        let inner = cache.clone();
        let load = move || async move {
            sleep(MILLI).await;
            match next(key) {
                Some(key) => anyhow::Ok(1 + chain(inner, key, next).await?),
                None => Ok(0),
            }
        };
        Ok(*cache.get_with(&key.to_string(), load).await?)
    })
}

#[tokio::test(start_paused = true)]
async fn loads_nest_and_a_cycle_is_an_error() -> Result {
    let (cache, ..) = setup(1000).await;
    assert_eq!(
        chain(cache.clone(), 300, |key| key.checked_sub(1)).await?,
        300
    );
    cache.clear();

    let cycle = |key| chain(cache.clone(), key, |key| Some((key + 1) % 3));
    let as_owner = Owner::new().scope(cycle(0)).await;
    let concurrent = with_timeout("the lookups", join_all([0, 1, 2].map(cycle))).await;
    for result in concurrent.into_iter().chain([as_owner]) {
        assert!(result.unwrap_err().to_string().contains("needs its own value"));
    }
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn load_gives_way_to_a_writer_that_it_waits_for() -> Result {
    let (cache, _, other) = setup(8).await;
    let page = || {
        let cache = cache.clone();
        async move { cache.get("user", ready(Ok::<_, LockError>(1))).await.map(|user| *user) }
    };
    let user = other.rw_lock("c:user").write().await?;
    let write = user.with(|_| sleep(SECOND).then(|()| other.lock("c:page").with(|_| async {})));
    let (read, write) = with_timeout("the lookups", async {
        tokio::join!(cache.get_with("page", page), write)
    })
    .await;
    write??;
    assert!(
        matches!(read, Err(LoadError::Lock(LockError::TimedOut { lock, .. })) if lock == "c:user")
    );

    // Without a writer behind it, the load waits for as long as it takes.
    let write = other.lock("c:user").await?.run(sleep(60 * SECOND));
    assert_eq!(*tokio::join!(cache.get_with("page", page), write).0?, 1);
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
async fn write_that_loses_its_lock_invalidates_again() -> Result {
    let ((cache, client, other), row) = (setup(8).await, Counter::default());
    let updated = row.clone();
    let commit = |_| sleep(9 * SECOND).map(move |()| Ok(updated.0.swap(1, SeqCst)));
    let write =
        Lock::all([other.rw_lock("c:a").write(), other.lock("b")]).call_to_completion(commit);
    let (written, early) = tokio::join!(write, async {
        sleep(SECOND).await;
        client.force_release(&client.inspect("c:a").await?[0]).await?;
        anyhow::Ok(get_or(&cache, "a", row.get()).await)
    });
    assert!(matches!(written, Err(LockError::Interrupted { .. })));
    sleep(SECOND).await;
    assert_eq!((early?, get_or(&cache, "a", row.get()).await), (0, 1));
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn abandoned_write_keeps_its_callers_locks_and_delays_close() -> Result {
    let ((cache, client, other), commits) = (setup(8).await, Counter::default());
    let (ledger, owner) = (client.lock("ledger"), Owner::new());
    let (inner, expected, counter) = (ledger.clone(), owner.clone(), commits.clone());
    let work = |_| async move {
        sleep(5 * SECOND).await;
        assert!(inner.is_held_by_caller() && Owner::current() == Some(expected));
        anyhow::Ok(counter.load(Duration::ZERO).await?)
    };
    let write = ledger.with(|_| cache.write("a").call_to_completion(work));
    assert!(timeout(SECOND, owner.scope(write)).await.is_err());
    assert!(other.lock("ledger").try_lock().await?.is_none());
    client.close().await;
    assert_eq!(commits.get(), 1);
    assert!(other.inspect("*").await?.is_empty());
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn write_that_outlasts_close_keeps_its_lock() -> Result {
    let (cache, client, other) = setup(8).await;
    let write = cache.write("a").call_to_completion(|_| sleep(15 * SECOND).map(anyhow::Ok));
    assert!(timeout(SECOND, write).await.is_err());
    client.close().await;
    assert!(other.lock("c:a").try_lock().await?.is_none());
    assert!(other.lock("c:a").try_lock_for(35 * SECOND).await?.is_some());
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn write_that_the_backend_cannot_confirm_is_no_success() -> Result {
    let (cache, client, _) = setup(8).await;
    let faults = client.faults()?;
    let commit = |_| ready(Ok(())).inspect(move |_| faults.start_outage());
    let written = cache.write("a").call_to_completion(commit).await;
    assert!(matches!(written, Err(LockError::Interrupted { .. })));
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
async fn load_that_waits_for_an_unrelated_lock_still_fills_the_cache() -> Result {
    for (wait, expected_loads) in [(2 * SECOND, 1), (9 * SECOND, 5)] {
        let ((cache, client, other), loads) = (setup(8).await, Counter::default());
        let pool = client.semaphore("pool", 1);
        tokio::spawn(other.semaphore("pool", 1).await?.run(sleep(wait)));
        let load = || {
            let loads = loads.clone();
            pool.with(move |_| loads.load(SECOND).map(|count| count.unwrap()))
        };
        let get = |_| cache.get_with("a", load);
        for value in join_all((0..5).map(|n| client.lock(n.to_string()).with(get))).await {
            value??;
        }
        assert_eq!((loads.get(), cache.entry_count()), (expected_loads, 1));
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
