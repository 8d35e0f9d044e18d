//! The exclusive lock: mutual exclusion, release, timeouts and local handoff.

use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering::SeqCst};

use client_support::clients::{wait_for_waiters, wait_until_no_locks};
use client_support::harness::{Backend, exclusive_lock, random_duration};
use futures_util::FutureExt;
use futures_util::future::try_join_all;
use lockwright::Client;
use support::progress::while_rising;
use support::time::{TEST_TIMEOUT, with_timeout, within};
use tokio::time::{Instant, sleep};

use crate::{MILLI, Result, SECOND};

pub async fn held_lock_excludes_other_acquires(backend: &Backend) -> Result {
    let [one, other] = backend.clients().await;
    let guard = one.lock("a").await?;
    for lock in [
        one.lock("a"),
        other.lock("a"),
        other.fair_lock("a"),
        other.lock_all(["b", "a"]),
    ] {
        assert!(lock.try_lock().await?.is_none(), "{lock:?}");
    }
    for lock in [
        other.rw_lock("a").read(),
        other.rw_lock("a").write(),
        backend.semaphore(&other, "a", 3),
    ] {
        assert!(lock.try_lock().await?.is_none(), "{lock:?}");
    }
    guard.unlock().await?;
    let next = other.lock("a").try_lock().await?.expect("the lock should be free");
    next.unlock().await?;
    Ok(())
}

pub async fn local_handoff_respects_lock_kind(backend: &Backend) -> Result {
    let [one, other] = backend.clients().await;
    let guard = one.lock("a").await?;
    assert!(other.rw_lock("a").read().try_lock().await?.is_none());
    let mut writer = Box::pin(one.rw_lock("a").write().try_lock_for(TEST_TIMEOUT));
    assert!((&mut writer).now_or_never().is_none());
    guard.unlock().await?;
    assert!(writer.await?.is_some());
    Ok(())
}

pub async fn critical_sections_never_overlap(backend: &Backend) -> Result {
    let clients: [Client; 4] = backend.clients().await;
    let (active, last_token) = (Arc::new(AtomicI64::new(0)), Arc::new(AtomicI64::new(0)));
    let tasks = (0..200).map(|n| {
        let lock = if n % 5 == 0 {
            clients[n % 4].fair_lock("sale")
        } else {
            clients[n % 4].lock("sale")
        };
        let (active, last_token) = (active.clone(), last_token.clone());
        tokio::spawn(async move {
            for _ in 0..10 {
                let guard = lock.lock().await?;
                assert_eq!(active.fetch_add(1, SeqCst), 0, "mutual exclusion violated");
                let last = last_token.swap(guard.token(), SeqCst);
                assert!(
                    last < guard.token(),
                    "token did not increase: {last}, then {}",
                    guard.token()
                );
                sleep(random_duration(MILLI / 10)).await;
                active.fetch_sub(1, SeqCst);
                guard.unlock().await?;
            }
            anyhow::Ok(())
        })
    });
    for task in while_rising(|| last_token.load(SeqCst), try_join_all(tasks)).await? {
        task?;
    }
    wait_until_no_locks(&clients[0]).await;
    Ok(())
}

/// The release must reach the server before the next request from the same task.
pub async fn dropped_guard_is_released_before_next_acquire(backend: &Backend) -> Result {
    let client = backend.client().await;
    for kind in [
        client.lock("a"),
        client.fair_lock("a"),
        client.rw_lock("a").read(),
        backend.semaphore(&client, "a", 1),
    ] {
        for _ in 0..100 {
            drop(kind.try_lock().await?.expect("the dropped guard should have released the lock"));
        }
        drop(client.lock("a").try_lock().await?.expect("the lock should have no holder"));
        drop(
            client
                .rw_lock("a")
                .write()
                .try_lock()
                .await?
                .expect("the lock should have no reader"),
        );
    }
    let mut last = 0;
    for _ in 0..100 {
        let guard = client
            .lock("a")
            .try_lock()
            .await?
            .expect("the dropped guard should have released the lock");
        assert!(
            last < guard.token(),
            "token did not increase: {last}, then {}",
            guard.token()
        );
        last = guard.token();
    }
    Ok(())
}

pub async fn try_lock_for_respects_its_timeout(backend: &Backend) -> Result {
    let [one, other] = backend.clients().await;
    let guard = one.lock("a").await?;
    for client in [&one, &other] {
        let started = Instant::now();
        // The first reply is awaited even after the timeout, and a busy server can be slow to send it.
        let margin = if matches!(backend, Backend::Memory(_)) {
            50 * MILLI
        } else {
            5 * SECOND
        };
        let attempt = client.lock("a").try_lock_for(300 * MILLI);
        assert!(within(300 * MILLI + margin, attempt).await?.is_none());
        assert!(started.elapsed() >= 300 * MILLI, "{:?}", started.elapsed());
    }
    let (next, unlocked) = tokio::join!(other.lock("a").try_lock_for(20 * SECOND), async {
        wait_for_waiters(&one, "a", 1).await;
        anyhow::Ok(guard.unlock().await?)
    });
    unlocked?;
    assert!(next?.is_some());
    Ok(())
}

/// With `keep_free`, an idle lock is released on the server only when another client requests it or
/// its lease is about to expire.
pub async fn keep_free_retains_an_idle_lock(backend: &Backend) -> Result {
    let (connect, other) = (
        || Client::connect(backend.url()).keep_free(),
        backend.client().await,
    );
    let lock = |client: &Client, read: bool| {
        if read {
            client.rw_lock("a").read()
        } else {
            client.lock("a")
        }
    };
    for read in [false, true] {
        let keeper = backend.connect(connect()).await?;
        let holder_ticket =
            async || anyhow::Ok(other.inspect("a").await?[0].holders[0].ticket.clone());
        lock(&keeper, read).await?.unlock().await?;
        let first = holder_ticket().await?;
        for _ in 0..50 {
            lock(&keeper, read).await?.unlock().await?;
        }
        assert_eq!(
            holder_ticket().await?,
            first,
            "the ticket should have been reused"
        );
        // An idle lock would be released after 20 s anyway.
        let next = within(10 * SECOND, exclusive_lock(&other, "a", read).lock()).await?;
        assert!(exclusive_lock(&keeper, "a", read).try_lock().await?.is_none());
        let (reacquired, unlocked) = tokio::join!(
            with_timeout("the lock", lock(&keeper, read).lock()),
            next.unlock()
        );
        unlocked?;
        drop(reacquired?);
        keeper.close().await;
        assert_eq!(other.inspect("*").await?, []);

        // Without further use, a retained lock is eventually released.
        let idle = backend.connect(connect().lease(3 * SECOND)).await?;
        drop(lock(&idle, read).await?);
        wait_until_no_locks(&other).await;
    }
    Ok(())
}
