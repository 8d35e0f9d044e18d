//! Lookups within locks and loads, which can wait for each other.

use std::future::ready;

use client_support::caches::{Counter, get, is_timeout, queue_length, setup, timed};
use futures_util::future::{BoxFuture, join_all};
use futures_util::{FutureExt, TryFutureExt};
use lockwright::{Cache, LoadError, Lock, LockError, Owner};
use support::logs;
use support::time::with_timeout;
use tokio::time::sleep;

use crate::{MILLI, Result, SECOND};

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
    cache.clear_locally();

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
    let ((read, write), waited) =
        timed(async { tokio::join!(cache.get_with("page", page), write) }).await;
    assert!((30..=32).contains(&waited), "{waited} s");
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

/// The writer waits in the client's local queue, of which the backend knows nothing.
#[tokio::test(start_paused = true)]
async fn lookup_gives_way_to_a_local_waiter_for_its_callers_lock() -> Result {
    let _logs = logs::collect();
    let (cache, client, _) = setup(100).await;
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

/// Each attempt lists the probes only once.
#[tokio::test(start_paused = true)]
async fn lookup_gives_way_to_a_writer_that_retries_with_a_short_timeout() -> Result {
    let (cache, client, other) = setup(8).await;
    let (ledger, write) = (client.lock("ledger"), other.rw_lock("c:a").write().await?);
    let read = ledger.with(|_| timed(get(&cache, "a", 1, MILLI)));
    let write = write.with(async |_| {
        while other.lock("ledger").try_lock_for(1900 * MILLI).await?.is_none() {}
        anyhow::Ok(())
    });
    let (read, write) = tokio::join!(biased; read, write);
    let (result, waited) = read?;
    assert!(
        is_timeout(&result) && waited < 10,
        "{result:?} after {waited} s"
    );
    write?
}

#[tokio::test(start_paused = true)]
async fn caller_whose_lock_is_awaited_does_not_wait_long_for_a_load() -> Result {
    let (cache, client, other) = setup(100).await;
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

/// Others wait for the lock of each lookup's caller, but the writer in its way needs none of them.
#[tokio::test(start_paused = true)]
async fn lookup_waits_for_a_slow_write_if_there_is_no_cycle() -> Result {
    let (cache, client, other) = setup(8).await;
    let write = other.rw_lock("c:a").write().await?.run(sleep(20 * SECOND));
    let callers = [
        (client.semaphore("pool", 1).fair(), "a"),
        (client.fair_lock("jobs"), "a"),
        (cache.write("b"), "a"),
        (cache.write("c"), "b"),
    ];
    let job = |(lock, key): &(Lock, &'static str)| {
        let (cache, key) = (&cache, *key);
        lock.with(move |_| get(cache, key, 1, MILLI))
    };
    let (results, _) = tokio::join!(join_all(callers.iter().chain(&callers).map(job)), write);
    assert!(
        results.iter().all(|it| matches!(it, Ok(Ok(_)))),
        "{results:?}"
    );
    Ok(())
}

/// A write waits for the first of two names, and passes on the probe of a job that waits for it.
#[tokio::test(start_paused = true)]
async fn probe_goes_only_to_the_awaited_name_and_is_not_listed() -> Result {
    let (cache, client, other) = setup(8).await;
    let _guards = (client.lock("x").await?, client.lock("y").await?);
    let write = other.rw_lock("c:a").write().await?.with(|_| other.lock_all(["x", "y"]).lock());
    let job = || client.lock("job").with(|_| get(&cache, "a", 1, MILLI));
    let check = async {
        sleep(4500 * MILLI).await;
        assert_eq!(client.inspect("x").await?[0].waiters.len(), 1);
        assert_eq!(queue_length(&other, "x").await, 2);
        assert_eq!(queue_length(&other, "y").await, 0);
        Ok(())
    };
    tokio::select! {
        _ = async { tokio::join!(write, job(), job()) } => panic!("the write should wait"),
        result = check => result,
    }
}
