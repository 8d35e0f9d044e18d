//! `call_to_completion`, which neither its caller nor a loss can cut short.

use std::future::{Ready, ready};
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, AtomicU32, Ordering::SeqCst};

use client_support::caches::load_of;
use client_support::clients::{wait_for_waiters, wait_until_no_locks};
use client_support::harness::{Backend, acquire_by_local_handoff, spawn_polled};
use futures_util::FutureExt;
use futures_util::future::try_join_all;
use lockwright::{Client, Guard, Lock, LockError, Owner};
use support::time::with_timeout;
use tokio::sync::oneshot;
use tokio::task::yield_now;

use crate::{Result, SECOND};

pub async fn cancelled_write_leaves_no_stale_value(backend: &Backend) -> Result {
    let [reader, writer] = backend.clients().await;
    let (cache, row) = (reader.cache("c", 8), Arc::new(AtomicU32::new(1)));
    let select = || load_of(row.load(SeqCst));
    cache.get("a", load_of(1)).await?;

    let ((started, has_started), (commit, may_commit)) = (oneshot::channel(), oneshot::channel());
    let updated = row.clone();
    let write = writer.cache::<u32>("c", 8).write_all(["b", "a", "b"]);
    tokio::select! {
        _ = has_started => {}
        result = write.call_to_completion(|_| async move {
            started.send(()).unwrap();
            may_commit.await?;
            anyhow::Ok(updated.swap(2, SeqCst))
        }) => panic!("{result:?}"),
    }
    let (value, committed) = tokio::join!(cache.get_with("a", select), async {
        wait_for_waiters(&writer, "c:a", 1).await;
        anyhow::Ok(commit.send(()).is_ok())
    });
    assert!(committed?, "the write was cancelled");
    assert_eq!(*value?, 2);
    Ok(())
}

/// Drops the caller of the guard's work, which must keep the lock, acquire `nested`, and then release.
async fn assert_outlives_its_caller(guard: Guard, nested: &Lock, observer: &Client) -> Result {
    let ((proceed, may_proceed), (report, result)) = (oneshot::channel(), oneshot::channel());
    let nested = nested.try_call(async |_| anyhow::Ok(()));
    let write = guard.call_to_completion(async |held| {
        may_proceed.await?;
        let has_entered = nested.await?.is_some();
        anyhow::Ok(report.send(has_entered && held.is_held()))
    });
    assert!(write.now_or_never().is_none());
    assert!(observer.inspect("*").await?.iter().any(|lock| !lock.holders.is_empty()));
    proceed.send(()).expect("the work is still running");
    assert!(result.await?);
    wait_until_no_locks(observer).await;
    Ok(())
}

pub async fn work_of_any_guard_outlives_its_caller(backend: &Backend) -> Result {
    let [client, other] = backend.clients().await;
    let (plain, shared, owner) = (client.lock("a"), client.rw_lock("b"), Owner::new());
    let guards = [
        plain.lock().boxed(),
        plain.try_lock().map(|attempt| Ok(attempt?.expect("the lock is free"))).boxed(),
        client.lock_all(["a", "c"]).lock().boxed(),
        client.lock_any(["a"]).lock().boxed(),
        owner.scope(plain.lock()).boxed(),
        plain.call(|_| plain.lock()).boxed(),
        acquire_by_local_handoff(&plain).boxed(),
        backend.semaphore(&client, "pool", 2).lock().boxed(),
    ];
    for guard in guards {
        assert_outlives_its_caller(guard.await?, &plain, &other).await?;
    }
    for lock in [client.fair_lock("d"), shared.read(), shared.write()] {
        assert_outlives_its_caller(lock.lock().await?, &lock, &other).await?;
    }
    Ok(())
}

pub async fn work_of_a_leader_outlives_its_caller(backend: &Backend) -> Result {
    let [client, other] = backend.clients().await;
    let guard = client.election("a").campaign("web-1").await?;
    assert_outlives_its_caller(guard, &client.fair_lock("a"), &other).await
}

pub async fn work_of_a_downgraded_guard_outlives_its_caller(backend: &Backend) -> Result {
    let [client, other] = backend.clients().await;
    let mut guard = client.rw_lock("a").write().await?;
    guard.downgrade().await?;
    assert_outlives_its_caller(guard, &client.rw_lock("a").read(), &other).await
}

pub async fn work_of_a_resumed_guard_outlives_its_caller(backend: &Backend) -> Result {
    let [client, other] = backend.clients().await;
    let handle = other.lock("a").await?.detach(60 * SECOND).await?;
    assert_outlives_its_caller(client.resume(&handle).await?, &client.lock("a"), &other).await
}

pub async fn lost_guard_starts_no_work(backend: &Backend) -> Result {
    let [client, other] = backend.clients().await;
    let guard = client.lock("a").await?;
    other.force_release(&other.inspect("a").await?[0]).await?;
    with_timeout("the loss", guard.lost()).await;
    let written = guard.call_to_completion(|_| -> Ready<_> { panic!("the work has started") });
    assert!(matches!(
        written.await,
        Err::<(), _>(LockError::Interrupted { .. })
    ));
    Ok(())
}

pub async fn loss_is_reported_although_another_task_waits(backend: &Backend) -> Result {
    let [client, other] = backend.clients().await;
    let guard = client.lock("a").await?;
    let token = guard.token();
    let next =
        spawn_polled(client.lock("a").call_to_completion(|held| ready(anyhow::Ok(held.token()))));
    let written = guard.call_to_completion(async move |_| {
        other.force_release(&other.inspect("a").await?[0]).await
    });
    assert!(matches!(written.await, Err(LockError::Interrupted { .. })));
    assert!(next.await?? > token);
    Ok(())
}

pub async fn contended_writes_are_exclusive_and_their_tokens_rise(backend: &Backend) -> Result {
    let (clients, latest) = (backend.clients::<2>().await, Arc::new(AtomicI64::new(0)));
    let writes = clients.iter().cycle().take(24).map(|client| {
        let latest = latest.clone();
        client.lock("a").call_to_completion(async move |held| {
            assert!(latest.swap(held.token(), SeqCst) < held.token());
            yield_now().await;
            assert_eq!(latest.load(SeqCst), held.token());
            anyhow::Ok(())
        })
    });
    try_join_all(writes).await?;
    wait_until_no_locks(&clients[0]).await;
    Ok(())
}
