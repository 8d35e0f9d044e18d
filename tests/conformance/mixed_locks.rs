//! `Lock::all`: several locks of any kind as one.

use std::sync::atomic::{AtomicU32, Ordering::SeqCst};

use client_support::clients::{wait_for_waiters, wait_until_no_locks};
use client_support::harness::Backend;
use lockwright::{Client, Lock, LockError, Owner};
use support::progress::try_join_steadily;
use support::time::with_timeout;
use tokio::time::sleep;

use crate::{HOUR, MILLI, Result};

fn admission(client: &Client) -> [Lock; 3] {
    [
        client.semaphore("tenant", 2),
        client.semaphore("global", 6).weight(2),
        client.rw_lock("config").read(),
    ]
}

pub async fn mixed_lock_takes_all_or_none(backend: &Backend) -> Result {
    let [one, other] = backend.clients().await;
    let (lock, global) = (Lock::all(admission(&one)), other.semaphore("global", 6));
    let (first, mut second) = (lock.lock().await?, lock.clone().label("two").await?);
    assert!(lock.try_lock().await?.is_none());
    assert_eq!(global.available_permits().await?, 2);
    assert!(other.rw_lock("config").write().try_lock().await?.is_none());
    for lock in other.inspect("*").await? {
        assert_eq!(
            lock.holders.iter().filter(|it| it.label.is_some()).count(),
            1
        );
    }
    let partial = second.release_permits(1).await;
    assert!(matches!(partial, Err(LockError::Refused(_))));

    // A waiter does not keep the other names for long.
    let third = tokio::spawn(lock.lock());
    wait_for_waiters(&one, "tenant", 1).await;
    with_timeout("the lock", global.weight(2).lock()).await?.unlock().await?;
    first.unlock().await?;
    with_timeout("the waiter", third).await??.unlock().await?;

    let token = second.token();
    assert!(matches!(
        second.detach(HOUR).await,
        Err(LockError::Refused(_))
    ));
    assert!(other.rw_lock("config").write().await?.token() > token);
    wait_until_no_locks(&one).await;
    Ok(())
}

pub async fn mixed_locks_never_deadlock(backend: &Backend) -> Result {
    let clients: [Client; 3] = backend.clients().await;
    let inside = AtomicU32::new(0);
    try_join_steadily((0..18).map(async |n| {
        let client = &clients[n % 3];
        let mut locks = Vec::from(admission(client));
        let is_writer = n % 6 == 0;
        locks.extend(is_writer.then(|| client.rw_lock("config").write()));
        fastrand::Rng::with_seed(n as u64).shuffle(&mut locks);
        let weight = if is_writer { 2 } else { 1 };
        let work = async |_| {
            assert!(inside.fetch_add(weight, SeqCst) + weight <= 2);
            sleep(2 * MILLI).await;
            anyhow::Ok(inside.fetch_sub(weight, SeqCst))
        };
        Lock::all(locks).call(work).await
    }))
    .await?;
    wait_until_no_locks(&clients[0]).await;
    Ok(())
}

pub async fn mixed_lock_is_reentered_by_name(backend: &Backend) -> Result {
    let client = backend.client().await;
    let (ledger, config) = (client.lock("ledger"), client.rw_lock("config"));
    let lock = Lock::all([ledger.clone(), config.read()]);
    let work = || {
        lock.call(async |outer| {
            assert!(lock.is_held_by_caller() && !config.write().is_held_by_caller());
            let wider = Lock::all([client.fair_lock("audit"), lock.clone()]).await?;
            assert_eq!(wider.token(), outer.token());
            assert_eq!(wider.token_of("ledger"), outer.token_of("ledger"));
            anyhow::Ok(wider.token())
        })
    };
    let first = with_timeout("the work", work()).await?;
    let second = with_timeout("the work", Owner::new().scope(work())).await?;
    assert!(first < second && second < ledger.await?.token());
    wait_until_no_locks(&client).await;
    Ok(())
}

pub async fn repeated_names_are_merged(backend: &Backend) -> Result {
    let client = backend.client().await;
    let pool = client.semaphore("a", 4);
    let guard = Lock::all([pool.clone(), pool.clone().weight(2)]).await?;
    assert_eq!(guard.permits(), 3);
    let timed = Lock::all([client.lock("b").timeout(MILLI), pool.weight(2)]).await;
    assert!(matches!(timed, Err(LockError::TimedOut { .. })));
    let capped = Lock::all([client.lock("c"), client.lock("d").max_hold(MILLI)]).await?;
    with_timeout("the loss", capped.lost()).await;
    Ok(())
}

pub async fn incompatible_locks_are_refused(backend: &Backend) -> Result {
    let [one, other] = backend.clients().await;
    let pair = || Lock::all([one.lock("a"), one.lock("b")]);
    for locks in [
        vec![],
        vec![one.lock("a"), other.lock("b")],
        vec![one.lock("a"), one.lock_any(["b", "c"])],
        vec![one.lock("a"), one.rw_lock("a").read()],
        vec![one.semaphore("a", 2), one.semaphore("a", 3)],
        vec![one.semaphore("a", 1), one.semaphore("a", 1)],
        vec![one.lock("a"), one.lock("b").weight(2)],
        vec![pair().weight(2), one.lock("c")],
    ] {
        let lock = Lock::all(locks);
        assert!(
            matches!(lock.lock().await, Err(LockError::Refused(_))),
            "{lock:?}"
        );
    }
    assert_eq!(one.inspect("*").await?, []);
    Ok(())
}
