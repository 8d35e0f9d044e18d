//! The bounds on waits that the application did not write. They are the client's, so these run in
//! virtual time. `stuck_parties` has the cases that depend on a backend.

use std::future::{pending, ready};
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering::SeqCst};
use std::time::{Duration, SystemTime};

use futures_util::{FutureExt, StreamExt, stream};
use lockwright::{Cache, Client, LoadError, LockError, Owner};
use tokio::runtime::Handle;
use tokio::time::{Instant, sleep, timeout};

use crate::harness::Backend;
use crate::support::logs;
use crate::{HOUR, MILLI, Result, SECOND};

type Lookup = std::result::Result<Arc<u32>, LoadError<LockError>>;

async fn setup() -> (Cache<u32>, Client, Client) {
    let [client, other] = Backend::memory().clients().await;
    (client.cache("c", 100), client, other)
}

/// Looks up `key`, with a load that takes `delay`.
async fn get(cache: &Cache<u32>, key: &str, value: u32, delay: Duration) -> Lookup {
    cache.get_with(key, || sleep(delay).map(move |()| Ok(value))).await
}

/// Returns the output, and the whole seconds that it took.
async fn timed<T>(future: impl Future<Output = T>) -> (T, u64) {
    let started = Instant::now();
    let output = timeout(10 * HOUR, future).await.expect("the wait should end");
    (output, started.elapsed().as_secs())
}

fn is_timeout(result: &Lookup) -> bool {
    matches!(result, Err(LoadError::Lock(LockError::TimedOut { .. })))
}

#[tokio::test(start_paused = true)]
async fn body_of_a_buffered_loop_can_look_up_its_items() {
    let (cache, ..) = setup().await;
    let load = |key: u32| sleep(10 * key * MILLI).map(move |()| Ok::<_, LockError>(key));
    let look_up = async |key: u32| *cache.get(&key.to_string(), load(key)).await.unwrap();
    let mut items = stream::iter(0..8).map(&look_up).buffered(4);
    while let Some(item) = items.next().await {
        assert_eq!(timed(look_up(item + 2)).await, (item + 2, 0));
    }
}

#[tokio::test(start_paused = true)]
async fn load_gives_way_after_a_sixth_of_the_lease() -> Result {
    let _logs = logs::collect();
    for (lease, expected) in [(3, 5), (30, 5), (120, 20)] {
        let (cache, _, other) = setup().await;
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
    let (_, client, other) = setup().await;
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
        let (cache, _, other) = setup().await;
        let write = other.rw_lock("c:a").write().timeout((load_millis + 100) * MILLI);
        let write = sleep(MILLI).then(|()| write.lock());
        let (_, guard) = tokio::join!(get(&cache, "a", 1, load_millis * MILLI), write);
        guard?.unlock().await?;
    }
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn page_reads_through_once_for_all_its_keys() -> Result {
    let (cache, _, other) = setup().await;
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
async fn lookup_errors_name_their_lock_and_show_their_causes() -> Result {
    let (cache, client, _) = setup().await;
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
async fn parked_load_gives_way_to_a_writer() -> Result {
    let (cache, _, other) = setup().await;
    let owner = Owner::new();
    let load = || cache.get("a", pending::<Result<u32>>());
    let mut parked = Box::pin(futures_util::future::join(load(), owner.scope(load())));
    assert!(timeout(SECOND, &mut parked).await.is_err());
    assert_eq!(timed(other.lock("c:a").lock().map(drop)).await.1, 5);
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn parked_reentry_into_a_load_ends_with_the_caches_lease() -> Result {
    let (cache, client, other) = setup().await;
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
    let (cache, _, other) = setup().await;
    let guard = cache.write("a").await?;
    tokio::spawn(other.lock("c:a").lock());
    assert_eq!(*guard.with(|_| get(&cache, "a", 1, 60 * SECOND)).await??, 1);
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn disconnect_does_not_count_as_a_waiting_writer() -> Result {
    let (cache, client, _) = setup().await;
    let faults = client.faults()?;
    let outage = sleep(SECOND).map(|()| (faults.start_outage(), faults.end_outage()));
    assert_eq!(
        *tokio::join!(get(&cache, "a", 1, 60 * SECOND), outage).0?,
        1
    );
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn hung_load_is_replaced() -> Result {
    for (read_through_after, expected) in [(Some(200 * MILLI), 1), (None, 120)] {
        let (cache, ..) = setup().await;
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
async fn slow_load_is_repeated_rarely_and_still_fills_the_cache() {
    let (cache, loads) = (
        setup().await.0.read_through_after(100 * MILLI),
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
    let (patient, _, other) = setup().await;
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

#[tokio::test(start_paused = true)]
async fn lookup_behind_a_writer_times_out() -> Result {
    let (cache, client, other) = setup().await;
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

/// The writer waits in the client's local queue, of which the backend knows nothing.
#[tokio::test(start_paused = true)]
async fn lookup_gives_way_to_a_local_waiter_for_its_callers_lock() -> Result {
    let _logs = logs::collect();
    let (cache, client, _) = setup().await;
    let (ledger, write) = (client.lock("ledger"), cache.write("a").await?);
    let read = ledger.with(|_| timed(get(&cache, "a", 1, MILLI)));
    let (read, write) = tokio::join!(biased; read, write.with(|_| ledger.lock()));
    let (result, waited) = read?;
    assert!(
        is_timeout(&result) && waited == 5,
        "{result:?} after {waited} s"
    );
    assert!(logs::thread_lines().iter().any(|line| line.contains("a cache lookup fails")));
    Ok(write??.unlock().await?)
}

#[tokio::test(start_paused = true)]
async fn caller_whose_lock_is_awaited_does_not_wait_long_for_a_load() -> Result {
    let (cache, client, other) = setup().await;
    let ledger = client.lock("ledger").await?;
    let remote = tokio::spawn(other.lock("ledger").lock());
    let load = cache.get("a", remote.map(|_| anyhow::Ok(1)));
    let follower = ledger.with(|_| timed(get(&cache, "a", 2, MILLI)));
    let (loaded, followed) = tokio::join!(biased; load, follower);
    let (followed, waited) = followed?;
    assert_eq!((*loaded?, *followed?), (1, 2));
    assert!((5..=6).contains(&waited), "{waited} s");
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn timeout_of_call_once_covers_an_outage() -> Result {
    let (_, client, _) = setup().await;
    client.faults()?.start_outage();
    let job = client.lock("job").timeout(SECOND);
    let (result, waited) = timed(job.call_once(SystemTime::now(), |_| ready(Ok(())))).await;
    assert!(
        matches!(result, Err(LockError::Unavailable(_))),
        "{result:?}"
    );
    assert_eq!(waited, 2);
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn max_hold_also_ends_the_turn_of_a_parked_job() -> Result {
    let (_, client, other) = setup().await;
    let (owner, slot) = (Owner::new(), SystemTime::now());
    let job = client.lock("job").max_hold(3 * SECOND);
    let mut parked = Box::pin(owner.scope(job.call_once(slot, |_| pending::<Result>())));
    assert!(timeout(SECOND, &mut parked).await.is_err());
    let next = other.lock("job").call_once(slot, |_| ready(anyhow::Ok(())));
    let (result, waited) = timed(Owner::new().scope(next)).await;
    assert_eq!((result?, waited), (Some(()), 2));
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn close_admits_only_the_callees_of_a_running_write() -> Result {
    let (cache, client, other) = setup().await;
    let (inner, ledger) = (cache.clone(), other.lock("ledger").await?);
    let running = cache.write("a").call_to_completion(|_| async move {
        sleep(2 * SECOND).await;
        let value = get(&inner, "b", 1, MILLI).await?;
        inner.write("c").call_to_completion(|_| ready(anyhow::Ok(*value))).await
    });
    let queued = client.lock("ledger").lock();
    let late = async {
        sleep(SECOND).await;
        drop(ledger);
        cache.write("d").call_to_completion(|_| ready(Ok(()))).await
    };
    let close = sleep(MILLI).then(|()| timed(client.close()));
    let (running, queued, late, ((), waited)) = tokio::join!(running, queued, late, close);
    assert_eq!((running?, waited), (1, 2));
    assert_eq!(
        (queued.err(), late),
        (Some(LockError::Closed), Err(LockError::Closed))
    );
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn closed_client_has_no_task() -> Result {
    let client = Client::connect("memory://").keep_free().await?;
    let cache = client.cache("c", 10);
    get(&cache, "a", 1, MILLI).await?;
    client.lock("retained").await?.unlock().await?;
    let _guard = client.lock("limited").max_hold(HOUR).await?;
    client.faults()?.start_outage();
    assert_eq!(timed(client.close()).await.1, 5);
    sleep(MILLI).await;
    assert_eq!(Handle::current().metrics().num_alive_tasks(), 0);
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn release_that_ends_with_its_lease_does_not_prolong_close() -> Result {
    let client = Client::connect("memory://").await?;
    let _guards = [
        client.lock("short").lease(4 * SECOND).await?,
        client.lock("long").await?,
    ];
    client.faults()?.start_outage();
    assert_eq!(timed(client.close()).await.1, 5);
    Ok(())
}
