//! Lease renewal, lost locks and `max_hold`.

use std::time::Duration;

use client_support::harness::{Backend, spawn_waiter};
use lockwright::{Client, LockError};
use support::time::{with_timeout, with_timeout_after};
use tokio::time::{Instant, sleep};

use crate::{HOUR, MILLI, Result, SECOND};

/// Runs for a simulated day in memory, to expose drift that accumulates across renewals.
pub async fn watchdog_renews_leases(backend: &Backend) -> Result {
    let (lease, duration) = if matches!(backend, Backend::Memory(_)) {
        (30 * SECOND, 24 * HOUR)
    } else {
        (5 * SECOND, 7 * SECOND)
    };
    let (one, other) = (
        backend.connect(Client::connect(backend.url()).lease(lease)).await?,
        backend.client().await,
    );
    let guards = [
        one.lock("a").await?,
        one.rw_lock("b").read().await?,
        backend.semaphore(&one, "c", 1).await?,
    ];
    sleep(duration).await;
    assert!(guards.iter().all(|guard| guard.is_held() && guard.remaining() < lease));
    for lock in [
        other.lock("a"),
        other.rw_lock("b").write(),
        backend.semaphore(&other, "c", 1),
    ] {
        assert!(lock.try_lock().await?.is_none(), "{lock:?}");
    }
    for guard in guards {
        guard.unlock().await?;
    }
    Ok(())
}

pub async fn guard_reports_a_lost_lock(backend: &Backend) -> Result {
    let [one, other] = backend.clients().await;
    let guard = one.lock("a").await?;
    let (token, lost) = (guard.token(), guard.lost());
    let work = tokio::spawn(one.lock("b").await?.run(std::future::pending::<()>()));
    for lock in other.inspect("*").await? {
        other.force_release(&lock).await?;
    }
    with_timeout("the loss", lost).await;
    assert_eq!(
        (guard.is_held(), guard.remaining(), guard.token()),
        (false, Duration::ZERO, token)
    );
    assert_eq!(guard.unlock().await, Err(LockError::Lost));
    assert_eq!(with_timeout("the work", work).await?, Err(LockError::Lost));
    let guard = one.lock("a").await?;
    other.force_release(&other.inspect("a").await?[0]).await?;
    with_timeout("the loss", guard.lost()).await;
    assert_eq!(guard.keep_for(HOUR).await, Err(LockError::Lost));
    // On Redlock, the release of a vote may still be on its way.
    with_timeout("the lock", other.lock("a").lock()).await?.unlock().await?;
    Ok(())
}

/// `if !guard.is_held() { guard = lock.lock().await? }` acquires while the old guard is alive.
pub async fn lost_guard_does_not_block_reacquiring(backend: &Backend) -> Result {
    let [one, other] = backend.clients().await;
    let lost = one.lock("a").await?;
    let waiter = spawn_waiter(one.lock("a"));
    other.force_release(&other.inspect("a").await?[0]).await?;
    with_timeout("the waiter", waiter).await??.unlock().await?;
    one.lock("a")
        .try_lock()
        .await?
        .expect("the lock should be free")
        .unlock()
        .await?;
    assert!(!lost.is_held());
    Ok(())
}

pub async fn max_hold_releases_a_stuck_holder(backend: &Backend) -> Result {
    let [one, other] = backend.clients().await;
    let limit = if matches!(backend, Backend::Memory(_)) {
        HOUR
    } else {
        SECOND
    };
    let (started, stuck) = (Instant::now(), one.lock("a").max_hold(limit).await?);
    let next = with_timeout_after("the lock", limit, other.lock("a").lock()).await?;
    assert!(
        started.elapsed() > limit - limit / 50,
        "{:?}",
        started.elapsed()
    );
    assert!(!stuck.is_held() && next.is_held());
    assert_eq!(stuck.unlock().await, Err(LockError::Lost));
    next.unlock().await?;
    Ok(())
}

pub async fn lock_has_its_own_lease(backend: &Backend) -> Result {
    let client = backend.client().await;
    let (short, long) = (
        client.lock("a").lease(3 * SECOND).await?,
        client.lock("b").lease(HOUR).await?,
    );
    sleep(4 * SECOND).await;
    assert!(short.is_held() && long.remaining() > HOUR / 2);
    assert!(client.inspect("a").await?[0].holders[0].left <= Some(3 * SECOND));

    let next = client_support::harness::spawn_waiter(client.lock("b").lease(3 * SECOND));
    long.unlock().await?;
    assert!(
        next.await??.remaining() < 3 * SECOND,
        "the longer lease is not inherited"
    );
    assert!(matches!(
        client.lock("c").lease(MILLI).await,
        Err(LockError::Refused(_))
    ));
    Ok(())
}
