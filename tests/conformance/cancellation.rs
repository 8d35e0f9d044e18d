//! Acquires that are dropped, time out or are no longer polled.

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering::SeqCst};
use std::time::Duration;

use client_support::clients::{wait_for_waiters, wait_until_no_locks};
use client_support::harness::{Backend, exclusive_lock, random_duration, spawn_polled};
use futures_util::future::try_join_all;
use lockwright::{Client, Lock};
use support::time::{with_timeout, with_timeout_after};
use tokio::time::{sleep, timeout};

use crate::{MILLI, Result, SECOND};

/// Cancels every kind of acquire at random moments. No holder or waiter may remain.
pub async fn cancelled_acquires_leak_nothing(backend: &Backend) -> Result {
    let clients: [Client; 2] = backend.clients().await;
    let names = ["cancel:1", "cancel:2", "cancel:3"];
    let locks = |client: &Client| -> Vec<Lock> {
        let (rw, multi) = (
            client.rw_lock(names[0]),
            [client.lock_all(names), client.lock_any(names)],
        );
        let single = [
            client.lock(names[0]),
            client.fair_lock(names[1]),
            rw.read(),
            rw.write(),
        ];
        [backend.semaphore(client, "cancel:permits", 2)]
            .into_iter()
            .chain(multi)
            .chain(single)
            .collect()
    };
    let (acquired, cancelled) = (Arc::new(AtomicU32::new(0)), Arc::new(AtomicU32::new(0)));
    // Slower backends need a longer timeout, or no acquire would ever succeed.
    let limit = if matches!(backend, Backend::Service { .. }) {
        SECOND
    } else {
        20 * MILLI
    };
    let tasks = (0..40).map(|n| {
        let (locks, acquired, cancelled) =
            (locks(&clients[n % 2]), acquired.clone(), cancelled.clone());
        tokio::spawn(async move {
            while acquired.load(SeqCst) < 500 || cancelled.load(SeqCst) < 500 {
                match timeout(
                    random_duration(limit),
                    fastrand::choice(&locks).expect("the list is not empty").lock(),
                )
                .await
                {
                    Ok(guard) => {
                        let _guard = guard?;
                        sleep(random_duration(MILLI)).await;
                        acquired.fetch_add(1, SeqCst);
                    }
                    Err(_) => drop(cancelled.fetch_add(1, SeqCst)),
                }
            }
            anyhow::Ok(())
        })
    });
    for task in try_join_all(tasks).await? {
        task?;
    }
    println!("{acquired:?} acquired, {cancelled:?} cancelled");
    wait_until_no_locks(&clients[0]).await;
    Ok(())
}

/// Otherwise a busy process whose tasks all use short timeouts would starve on a contended lock.
pub async fn next_local_waiter_inherits_queue_position(backend: &Backend) -> Result {
    let [holder, competitor, client] = backend.clients().await;
    for read in [false, true] {
        let lock = |client: &Client| {
            if read {
                client.rw_lock("a").read()
            } else {
                client.lock("a")
            }
        };
        let guard = exclusive_lock(&holder, "a", read).await?;
        let times_out = spawn_polled(lock(&client).try_lock_for(SECOND));
        let next = spawn_polled(lock(&client).lock());
        wait_for_waiters(&holder, "a", 1).await;
        let queued = exclusive_lock(&competitor, "a", read).lock();
        let queued = tokio::spawn(async { anyhow::Ok(queued.await?.unlock().await?) });
        wait_for_waiters(&holder, "a", 2).await;
        assert!(times_out.await??.is_none());
        guard.unlock().await?;
        let next = with_timeout("the waiter", next).await??;
        // Redisson's non-fair lock has no queue.
        assert!(
            backend.is_redisson() || !queued.is_finished(),
            "the second task should inherit the queue position"
        );
        next.unlock().await?;
        with_timeout("the waiter", queued).await??;
    }
    // When both tasks time out together, the inherited position must be abandoned too.
    let (guard, lock) = (holder.lock("a").await?, client.lock("a"));
    let timed_out = tokio::join!(
        lock.try_lock_for(100 * MILLI),
        lock.try_lock_for(100 * MILLI)
    );
    assert!(timed_out.0?.is_none() && timed_out.1?.is_none());
    wait_for_waiters(&holder, "a", 0).await;
    guard.unlock().await?;
    wait_until_no_locks(&holder).await;
    Ok(())
}

/// A `select!` loop can keep a future without polling it again. A lock granted to such a future
/// must not be renewed indefinitely.
pub async fn unpolled_acquire_does_not_block_others(backend: &Backend) -> Result {
    let [one, other] = backend.clients().await;
    let check = async |name, kind: Lock, exclusive_lock: Lock| {
        let guard = exclusive_lock.lock().await?;
        let mut unpolled = Box::pin(kind.lock());
        assert!(timeout(100 * MILLI, &mut unpolled).await.is_err());
        wait_for_waiters(&other, name, 1).await;
        guard.unlock().await?;
        // On a slow ZooKeeper server, the unpolled acquire keeps its node for most of a lease.
        with_timeout_after(
            "the unused grant to end",
            40 * SECOND,
            exclusive_lock.lock(),
        )
        .await?
        .unlock()
        .await?;
        with_timeout("the resumed acquire", unpolled).await?.unlock().await?;
        anyhow::Ok(())
    };
    if matches!(backend, Backend::Memory(_)) {
        let guard = other.lock("second").await?;
        let mut unpolled = Box::pin(one.lock_all(["first", "second"]).lock());
        assert!(timeout(100 * MILLI, &mut unpolled).await.is_err());
        with_timeout_after("the lock", 30 * SECOND, other.lock("first").lock())
            .await?
            .unlock()
            .await?;
        guard.unlock().await?;
        with_timeout("the resumed acquire", unpolled).await?.unlock().await?;
    }
    tokio::try_join!(
        check("a", one.lock("a"), other.lock("a")),
        check("b", one.fair_lock("b"), other.lock("b")),
        check("c", one.rw_lock("c").read(), other.rw_lock("c").write()),
    )?;
    Ok(())
}

pub async fn cancelled_run_releases_the_lock(backend: &Backend) -> Result {
    let client = backend.client().await;
    let stuck = client.lock("a").await?.run(std::future::pending::<()>());
    assert!(timeout(500 * MILLI, stuck).await.is_err());
    // On Redlock, a renewal that races with the release can restore the hold for a moment.
    let wait = if backend.is_redlock() {
        3 * SECOND
    } else {
        Duration::ZERO
    };
    assert_eq!(
        client
            .lock("a")
            .try_lock_for(wait)
            .await?
            .expect("the lock should be free")
            .run(async { 7 })
            .await?,
        7
    );
    wait_until_no_locks(&client).await;
    Ok(())
}
