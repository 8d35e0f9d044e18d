//! Executors, runtime shutdown and threads. These tests manage their own runtimes.

use std::sync::Arc;
use std::sync::atomic::{AtomicI64, AtomicU64, Ordering::SeqCst};
use std::time::Duration;

use client_support::harness::Backend;
use futures_util::future::{join_all, try_join_all};
use lockwright::{Cached, Client, ConnectError, Fenced, Guard, Lock, LockError, Owner, RwLock};
use support::server::Server;
use support::time::{eventually, within};
use tokio::time::Instant;

use crate::{MILLI, Result, SECOND};

#[test]
fn futures_run_on_any_executor() -> Result {
    use_from_another_executor(Backend::memory())
}

#[test]
#[ignore = "needs Redis"]
fn futures_run_on_any_executor_on_redis() -> Result {
    use_from_another_executor(Backend::redis())
}

/// Uses an executor that provides no timers.
fn use_from_another_executor(backend: Backend) -> Result {
    use futures_executor::block_on;
    assert!(matches!(
        block_on(Client::connect("memory://").into_future()),
        Err(ConnectError::Invalid(_))
    ));
    let [one, other] = lockwright::block_on(backend.clients());
    let guard = block_on(one.lock("a").lock())?;
    assert!(block_on(other.lock("a").try_lock_for(10 * MILLI))?.is_none());
    let lost = guard.lost();
    block_on(other.force_release(&block_on(other.inspect("a"))?[0]))?;
    block_on(lost);
    let (cached, kept) = (
        one.rw_lock("b").cached(),
        block_on(one.lock_all(["c", "d"]).lock())?,
    );
    let value = block_on(cached.get(async { Ok::<_, LockError>(7) }))?;
    drop(block_on(other.lock("b").lock())?);
    block_on(cached.changed(&value));
    block_on(kept.keep_for(MILLI))?;
    block_on(block_on(other.lock("c").lock())?.run(async {}))?;
    block_on(one.close());
    Ok(())
}

#[test]
fn client_closes_with_its_runtime() -> Result {
    use_after_runtime_shutdown(Backend::memory())
}

#[test]
#[ignore = "needs Redis"]
fn client_closes_with_its_runtime_on_redis() -> Result {
    use_after_runtime_shutdown(Backend::redis())
}

/// This happens when tests with separate runtimes share a client through a `static`.
fn use_after_runtime_shutdown(backend: Backend) -> Result {
    let runtime = || {
        tokio::runtime::Builder::new_multi_thread()
            .worker_threads(1)
            .enable_all()
            .build()
    };
    let first = runtime()?;
    let (client, other) =
        first.block_on(async { (backend.client().await, backend.client().await) });
    let guard = first.block_on(client.lock("a").lock())?;
    let (lost, waiter, dropped) = (
        guard.lost(),
        other.lock("a").lock(),
        first.block_on(client.lock("c").lock())?,
    );
    let thread_waiter = other.lock("a").lock();
    let thread_waiter = std::thread::spawn(|| futures_executor::block_on(thread_waiter));
    while first.block_on(client.inspect("a"))?[0].waiters.is_empty() {}
    drop(first);
    assert_eq!(
        thread_waiter.join().expect("the thread should not panic").err(),
        Some(LockError::Closed)
    );
    let started = std::time::Instant::now();
    let second = runtime()?;
    second.block_on(lost);
    assert_eq!(second.block_on(waiter).err(), Some(LockError::Closed));
    drop(dropped);
    for lock in [
        client.lock("b"),
        client.fair_lock("b"),
        client.rw_lock("b").read(),
    ] {
        assert_eq!(second.block_on(lock.lock()).err(), Some(LockError::Closed));
    }
    assert_eq!(
        second.block_on(client.inspect("*")).err(),
        Some(LockError::Closed)
    );
    assert_eq!(
        second.block_on(client.fenced("a").peek()).err(),
        Some(LockError::Closed)
    );
    second.block_on(client.close());
    assert_eq!(second.block_on(guard.unlock()), Err(LockError::Lost));
    // None of these calls has retried for `unavailable_after`, which is 10 s.
    assert!(started.elapsed() < 10 * SECOND, "{:?}", started.elapsed());
    drop(second);
    drop(client);
    Ok(())
}

#[test]
#[ignore = "needs Redis"]
fn guard_can_be_dropped_outside_a_runtime() -> Result {
    let backend = Backend::redis();
    let client = lockwright::block_on(backend.client());
    let (dropped, unlocked) = (
        lockwright::block_on(client.lock("a"))?,
        lockwright::block_on(client.lock("b"))?,
    );
    drop(dropped);
    lockwright::block_on(unlocked.unlock())?;
    assert!(lockwright::block_on(client.lock_all(["a", "b"]).try_lock())?.is_some());
    Ok(())
}

/// On a multi-threaded runtime, a loss can race with a local handoff or with the grant itself.
#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn lock_makes_progress_under_repeated_force_release() -> Result {
    let clients =
        try_join_all((0..3).map(|_| Client::connect("memory://forced").into_future())).await?;
    let (acquisitions, token) = (Arc::new(AtomicU64::new(0)), Arc::new(AtomicI64::new(0)));
    let tasks = (0..8).map(|n| {
        let (lock, acquisitions, token) = (
            clients[n % 2].lock("a"),
            acquisitions.clone(),
            token.clone(),
        );
        tokio::spawn(async move {
            while let Ok(guard) = lock.lock().await {
                acquisitions.fetch_add(1, SeqCst);
                if token.fetch_max(guard.token(), SeqCst) > guard.token() {
                    // A superseded guard must report its loss before its first renewal.
                    within(5 * SECOND, guard.lost()).await;
                }
            }
        })
    });
    let (tasks, started) = (tasks.collect::<Vec<_>>(), Instant::now());
    while started.elapsed() < 2 * SECOND {
        for lock in clients[2].inspect("a").await? {
            clients[2].force_release(&lock).await?;
        }
    }
    let before = acquisitions.load(SeqCst);
    eventually("another acquisition", || acquisitions.load(SeqCst) > before).await;
    join_all(clients.iter().map(Client::close)).await;
    try_join_all(tasks).await?;
    Ok(())
}

/// A locally available lock is always ready, so a loop over it could monopolize its thread.
#[tokio::test]
async fn local_fast_path_yields_to_other_tasks() -> anyhow::Result<()> {
    let client = Client::connect("memory://").keep_free().await?;
    for lock in [client.lock("a"), client.rw_lock("b").read()] {
        drop(lock.lock().await?);
        let busy = tokio::spawn(async move {
            for _ in 0..100_000 {
                lock.lock().await?.unlock().await?;
            }
            anyhow::Ok(())
        });
        tokio::task::yield_now().await;
        assert!(!busy.is_finished());
        busy.await??;
    }
    Ok(())
}

#[test]
fn handles_and_futures_are_send() {
    fn handle<T: Send + Sync + Clone + std::fmt::Debug + 'static>() {}
    fn future<T: Send + 'static>(_: fn(&'static Client, Guard) -> T) {}
    fn guard<T: Send + Sync + std::fmt::Debug + 'static>() {}
    handle::<Client>();
    handle::<Lock>();
    handle::<RwLock>();
    handle::<Cached<String>>();
    handle::<Fenced>();
    handle::<Owner>();
    guard::<Guard>();
    future(|_, _| Client::connect("memory://").into_future());
    future(|client, _| client.lock("a").lock());
    future(|client, _| client.lock("a").try_lock());
    future(|client, _| client.lock("a").into_future());
    future(|_, guard| guard.run(async {}));
    future(|_, guard| guard.unlock());
    future(|_, guard| guard.lost());
    future(|_, guard| guard.keep_for(Duration::ZERO));
    future(|client, _| client.inspect("*"));
    future(|client, _| client.close());
}

#[tokio::test(start_paused = true)]
#[ignore = "needs Redis"]
async fn real_server_refuses_paused_time() {
    let server = Server::start();
    let refusal = Client::connect(server.url()).await.expect_err("time is paused");
    assert!(
        matches!(&refusal, ConnectError::Invalid(message) if message.contains("memory://")),
        "{refusal}"
    );
    tokio::time::resume();
    Client::connect(server.url()).await.expect("connect after time resumes");
}
