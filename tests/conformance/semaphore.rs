//! The semaphore: permit limits and weighted acquires.

use std::sync::atomic::{AtomicI64, AtomicU32, Ordering::SeqCst};

use client_support::clients::{wait_for_waiters, wait_until_no_locks};
use client_support::harness::{Backend, random_duration};
use futures_util::future::try_join_all;
use lockwright::{Client, LockError, Owner};
use support::progress::Progress;
use tokio::time::sleep;

use crate::{MILLI, Result};

pub async fn limits_concurrent_holders(backend: &Backend) -> Result {
    let clients: [Client; 2] = backend.clients().await;
    let (active, peak) = (AtomicI64::new(0), AtomicI64::new(0));
    let (active, peak) = (&active, &peak);
    let progress = &Progress::default();
    let tasks = (0..20).map(|n| {
        let permits = clients[n % 2].semaphore("a", 3);
        async move {
            for _ in 0..20 {
                let permit = permits.lock().await?;
                peak.fetch_max(active.fetch_add(1, SeqCst) + 1, SeqCst);
                sleep(random_duration(2 * MILLI)).await;
                active.fetch_sub(1, SeqCst);
                permit.unlock().await?;
                progress.advance();
            }
            anyhow::Ok(())
        }
    });
    progress.watch(try_join_all(tasks)).await?;
    assert_eq!(peak.load(SeqCst), 3);
    wait_until_no_locks(&clients[0]).await;
    Ok(())
}

/// An acquire of all permits succeeds despite a constant stream of single-permit acquires.
pub async fn weighted_acquire_is_not_starved(backend: &Backend) -> Result {
    let clients: [Client; 2] = backend.clients().await;
    let stop = AtomicU32::new(0);
    let small = (0..8).map(async |n| {
        while stop.load(SeqCst) == 0 {
            clients[n % 2]
                .semaphore("a", 4)
                .await?
                .run(sleep(random_duration(MILLI)))
                .await?;
        }
        anyhow::Ok(())
    });
    let progress = Progress::default();
    let large = async {
        for _ in 0..20 {
            let all = clients[0].semaphore("a", 4).weight(4).await?;
            assert!(clients[1].semaphore("a", 4).try_lock().await?.is_none());
            all.unlock().await?;
            progress.advance();
        }
        stop.store(1, SeqCst);
        anyhow::Ok(())
    };
    progress.watch(async { tokio::try_join!(try_join_all(small), large) }).await?;
    wait_until_no_locks(&clients[0]).await;
    Ok(())
}

pub async fn mismatched_permit_count_is_refused(backend: &Backend) -> Result {
    let [one, other] = backend.clients().await;
    let permit = one.semaphore("a", 2).await?;
    for lock in [other.semaphore("a", 3), other.semaphore("a", 1)] {
        assert!(
            matches!(lock.try_lock().await, Err(LockError::Refused(message)) if message.contains("with 2 permits"))
        );
        assert!(matches!(lock.lock().await, Err(LockError::Refused(_))));
    }
    for lock in [other.rw_lock("a").read(), other.lock("a")] {
        assert!(lock.try_lock().await?.is_none(), "{lock:?}");
    }
    permit.unlock().await?;
    other.semaphore("a", 3).await?.unlock().await?;
    wait_until_no_locks(&one).await;
    Ok(())
}

pub async fn permits_are_not_reentrant(backend: &Backend) -> Result {
    let client = backend.client().await;
    let permits = client.semaphore("a", 2);
    let third_acquire = async {
        let _two = (permits.lock().await?, permits.lock().await?);
        permits.try_lock().await
    };
    assert!(Owner::new().scope(third_acquire).await?.is_none());
    Ok(())
}

pub async fn try_lock_finds_free_permits_beside_local_waiters(backend: &Backend) -> Result {
    let [one, other] = backend.clients().await;
    let full = other.semaphore("a", 100).weight(100).await?;
    let pool = one.semaphore("a", 100);
    assert!(pool.try_lock().await?.is_none());
    let mut waiters: futures_util::stream::FuturesUnordered<_> =
        (0..20).map(|_| tokio::spawn(pool.lock())).collect();
    wait_for_waiters(&one, "a", 1).await;
    full.unlock().await?;
    let _first = futures_util::StreamExt::next(&mut waiters).await;
    assert!(pool.try_lock().await?.is_some());
    Ok(())
}
