//! `fail_fast`. Each case cuts one client off from its servers.

use std::time::{Duration, SystemTime};

use client_support::clients::{wait_for_waiters, wait_until_no_locks};
use client_support::harness::{Backend, spawn_waiter};
use client_support::outage::{Outage, assert_unavailable, at_once, work};
use futures_util::FutureExt;
use lockwright::{Client, Faults, Lock, LockError, Owner};
use support::proxy::Direction;
use support::time::{eventually, with_timeout, within};
use tokio::sync::oneshot;
use tokio::time::sleep;

use crate::{HOUR, MILLI, Result, SECOND};

/// At the default lease.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(5);

/// Every kind of lock on the name `a`.
fn kinds(backend: &Backend, client: &Client) -> [Lock; 9] {
    [
        client.lock("a").fail_fast(),
        client.fair_lock("a").fail_fast().timeout(HOUR),
        client.rw_lock("a").read().fail_fast(),
        client.rw_lock("a").write().fail_fast(),
        client.cache::<u32>("c", 1).write("a").fail_fast(),
        backend.semaphore(client, "a", 2).fail_fast(),
        client.lock_all(["a", "b"]).fail_fast(),
        client.lock_any(["a", "b"]).fail_fast(),
        Lock::all([client.rw_lock("a").read(), client.lock("b").fail_fast()]),
    ]
}

pub async fn every_acquire_fails_at_once(backend: &Backend) -> Result {
    let outage = Outage::prepare(backend).await?;
    let client = &outage.client;
    outage.start_and_notice().await;
    for lock in kinds(backend, client) {
        assert_unavailable(at_once(lock.lock()));
        assert_unavailable(at_once(lock.clone().into_future()));
        assert_unavailable(at_once(lock.try_lock()));
        assert_unavailable(at_once(lock.try_lock_for(HOUR)));
        assert_unavailable(at_once(lock.call(work)));
        assert_unavailable(at_once(lock.try_call(work)));
        assert_unavailable(at_once(lock.call_to_completion(work)));
        assert_unavailable(at_once(lock.with(work)).map_err(LockError::from));
        assert_unavailable(at_once(lock.try_with_for(HOUR, work)).map_err(LockError::from));
        assert_unavailable(at_once(Owner::new().scope(lock.call(work))));
        let blocking = std::thread::spawn(move || lock.blocking_call(|_| Ok(())));
        assert_unavailable(blocking.join().unwrap());
    }
    let job = client.lock("job").fail_fast();
    assert_unavailable(at_once(job.call_once(SystemTime::now(), work)));
    let ordinary = spawn_waiter(client.lock("ordinary"));

    outage.end().await;
    with_timeout("the ordinary lock", ordinary).await??.unlock().await?;
    for lock in kinds(backend, client) {
        lock.call(work).await?;
        lock.call_to_completion(work).await?;
    }
    wait_until_no_locks(client).await;
    Ok(())
}

pub async fn waiters_fail_and_leave_the_queue(backend: &Backend) -> Result {
    let (outage, other) = (Outage::prepare(backend).await?, backend.client().await);
    let client = &outage.client;
    let (held, held_locally) = (
        other.lock_all(["a", "b"]).await?,
        client.lock("local").await?,
    );
    let queued = spawn_waiter(client.lock("a").fail_fast());
    wait_for_waiters(&other, "a", 1).await;
    let others = [
        client.lock("a"),
        client.lock("local"),
        client.lock_all(["0", "b"]),
        client.lock_any(["a", "b"]),
    ];
    let others = others.map(|lock| spawn_waiter(lock.fail_fast()));
    let ordinary = spawn_waiter(client.lock("local"));

    outage.start();
    for waiter in [queued].into_iter().chain(others) {
        assert_unavailable(with_timeout("the failure", waiter).await?);
    }
    assert!(!ordinary.is_finished());

    outage.end().await;
    wait_for_waiters(&other, "a", 0).await;
    drop((held, held_locally, ordinary));
    wait_until_no_locks(&other).await;
    Ok(())
}

pub async fn finished_work_leaves_its_release_to_the_background(backend: &Backend) -> Result {
    let (outage, other) = (Outage::prepare(backend).await?, backend.client().await);
    let lock = |name| outage.client.lock(name).fail_fast();
    let (unlocked, blocking) = (lock("unlocked").await?, lock("blocking").await?);
    let (all, single) = (
        outage.client.lock_all(["a", "b"]).fail_fast(),
        lock("single"),
    );
    let (finish, finished) = oneshot::channel();
    let (start, started) = oneshot::channel();
    let completion = tokio::spawn(lock("completed").call_to_completion(async |_| {
        start.send(()).unwrap();
        anyhow::Ok(finished.await?)
    }));
    started.await?;

    let nested = all.call(|_| {
        single.call(async |_| {
            outage.start();
            anyhow::Ok(7)
        })
    });
    assert_eq!(with_timeout("the result", nested).await?, 7);
    with_timeout("unlock", unlocked.unlock()).await?;
    with_timeout("blocking work", blocking.with_blocking(drop)).await?;
    finish.send(8).unwrap();
    assert_eq!(with_timeout("the completion", completion).await??, 8);
    assert!(other.lock("completed").try_lock().await?.is_none());

    outage.end().await;
    let names = ["a", "b", "blocking", "completed", "single", "unlocked"];
    // This gives up before the leases end.
    drop(with_timeout("the releases", other.lock_all(names).lock()).await?);
    Ok(())
}

pub async fn hung_server_is_noticed_within_the_response_timeout(backend: &Backend) -> Result {
    let outage = Outage::prepare(backend).await?;
    let lock = |name| outage.client.lock(name).fail_fast();
    let guard = lock("a").await?;
    outage.faults.iter().for_each(Faults::start_outage);
    outage.proxies.iter().for_each(|proxy| proxy.black_hole(Direction::ToServer));
    let both = async { tokio::join!(guard.unlock(), lock("b").lock()) };
    let (unlocked, acquired) = within(RESPONSE_TIMEOUT + 2 * SECOND, both).await;
    assert_unavailable(acquired);
    assert_unavailable(at_once(lock("c").lock()));
    Ok(unlocked?)
}

pub async fn reentry_is_unaffected(backend: &Backend) -> Result {
    let (outage, owner) = (Outage::prepare(backend).await?, Owner::new());
    let client = &outage.client;
    let (lock, owned) = (
        client.lock("a").fail_fast(),
        client.lock("owned").fail_fast(),
    );
    let _guard = owner.scope(owned.lock()).await?;
    let outer = lock.call(async |_| {
        outage.start_and_notice().await;
        // The second of these has to wait for the first.
        let slow = || lock.call(|held| sleep(MILLI).then(|()| work(held)));
        tokio::try_join!(slow(), slow())?;
        lock.call_to_completion(work).await?;
        client.lock_any(["a", "b"]).fail_fast().call(work).await?;
        assert_unavailable(at_once(client.lock_all(["a", "b"]).fail_fast().lock()));
        owner.scope(owned.call(work)).await
    });
    Ok(with_timeout("the re-entries", outer).await?)
}

pub async fn second_permit_fails_at_once(backend: &Backend) -> Result {
    let outage = Outage::prepare(backend).await?;
    let pool = outage.client.semaphore("pool", 3).fail_fast();
    let outer = pool.call(async |_| {
        outage.start_and_notice().await;
        assert_unavailable(at_once(pool.lock()));
        anyhow::Ok(())
    });
    with_timeout("the outer call", outer).await
}

pub async fn client_that_starts_in_an_outage_fails_fast(backend: &Backend) -> Result {
    let outage = Outage::in_progress(backend, SECOND)?;
    let attempt = || outage.client.lock("a").fail_fast().lock().now_or_never();
    eventually("an immediate failure", || {
        matches!(attempt(), Some(Err(LockError::Unavailable(_))))
    })
    .await;
    outage.end().await;
    Ok(())
}
