//! `call_to_completion`, which neither its caller nor a loss can cut short.

use std::future::{pending, ready};
use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;

use client_support::caches::{Counter, get_or, setup};
use client_support::harness::Backend;
use futures_util::FutureExt;
use lockwright::{CallPath, Client, Lock, LockError, Owner};
use tokio::sync::oneshot;
use tokio::time::{sleep, timeout};

use crate::{MILLI, Result, SECOND};

#[tokio::test(start_paused = true)]
async fn write_that_loses_its_lock_invalidates_again() -> Result {
    let ((cache, client, other), row) = (setup(8).await, Counter::default());
    let updated = row.clone();
    let commit = |_| sleep(9 * SECOND).map(move |()| Ok(updated.0.swap(1, SeqCst)));
    let write =
        Lock::all([other.rw_lock("c:a").write(), other.lock("b")]).call_to_completion(commit);
    let (written, early) = tokio::join!(write, async {
        sleep(SECOND).await;
        client.force_release(&client.inspect("c:a").await?[0]).await?;
        anyhow::Ok(get_or(&cache, "a", row.get()).await)
    });
    assert!(matches!(written, Err(LockError::Interrupted { .. })));
    sleep(SECOND).await;
    assert_eq!((early?, get_or(&cache, "a", row.get()).await), (0, 1));
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn abandoned_write_keeps_its_callers_locks_and_delays_close() -> Result {
    let ((cache, client, other), commits) = (setup(8).await, Counter::default());
    let (ledger, owner) = (client.lock("ledger"), Owner::new());
    let (inner, expected, counter) = (ledger.clone(), owner.clone(), commits.clone());
    let work = |_| async move {
        sleep(5 * SECOND).await;
        assert!(inner.is_held_by_caller() && Owner::current() == Some(expected));
        anyhow::Ok(counter.load(Duration::ZERO).await?)
    };
    let write = ledger.with(|_| cache.write("a").call_to_completion(work));
    assert!(timeout(SECOND, owner.scope(write)).await.is_err());
    assert!(other.lock("ledger").try_lock().await?.is_none());
    client.close().await;
    assert_eq!(commits.get(), 1);
    assert!(other.inspect("*").await?.is_empty());
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn write_that_the_backend_cannot_confirm_is_no_success() -> Result {
    let (cache, client, _) = setup(8).await;
    let faults = client.faults()?;
    let commit = |_| ready(Ok(())).inspect(move |_| faults.start_outage());
    let written = cache.write("a").call_to_completion(commit).await;
    assert!(matches!(written, Err(LockError::Interrupted { .. })));
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn keep_free_retains_no_write() -> Result {
    let backend = Backend::memory();
    let client = Client::connect(backend.url()).keep_free().await?;
    for lock in [client.lock("a"), client.rw_lock("b").write()] {
        lock.call_to_completion(async |_| anyhow::Ok(())).await?;
        assert!(client.inspect("*").await?.is_empty(), "{lock:?}");
    }
    Ok(())
}

/// No later reader can share the hold of a write, so each write would add one.
#[tokio::test(start_paused = true)]
async fn keep_free_retains_no_read_lock_around_a_write() -> Result {
    let backend = Backend::memory();
    let client = Client::connect(backend.url()).keep_free().await?;
    let (gate, order) = (client.rw_lock("gate").read(), client.lock("order"));
    let write = async |_| anyhow::Ok(());
    let holds = async || {
        // In virtual time, this ends once every other task is idle.
        sleep(MILLI).await;
        anyhow::Ok(client.inspect("gate").await?.first().map_or(0, |lock| lock.holders.len()))
    };
    for _ in 0..3 {
        gate.call_to_completion(write).await?;
        assert_eq!(holds().await?, 0, "after a write under the read lock");
        gate.call(|_| order.call_to_completion(write)).await?;
        assert_eq!(holds().await?, 0, "after a nested write");
        gate.call(write).await?;
        assert_eq!(holds().await?, 1, "after a read");
    }
    Ok(())
}

/// Runs `work` below writes on "b", "c" and "d". Each level gives up on the next after a second.
async fn abandoned_at_each_level(
    client: &Client,
    work: impl Future<Output = Result> + Send + 'static,
) -> Result {
    let levels = ["d", "c", "b"].into_iter().fold(work.boxed(), |inner, name| {
        let write = client.lock(name).call_to_completion(|_| inner);
        async { timeout(SECOND, write).await? }.boxed()
    });
    levels.await
}

#[tokio::test(start_paused = true)]
async fn write_that_outlives_the_enclosing_writes_keeps_all_their_locks() -> Result {
    let [client, other] = Backend::memory().clients().await;
    let (all, commits) = (client.lock_all(["a", "b", "c", "d"]), Counter::default());
    let counter = commits.clone();
    let work = async move {
        sleep(5 * SECOND).await;
        all.call(|_| counter.load(Duration::ZERO)).await?;
        Ok(())
    };
    assert!(client.lock("a").call(|_| abandoned_at_each_level(&client, work)).await.is_err());
    sleep(2 * SECOND).await;
    assert_eq!(other.inspect("*").await?.len(), 4);
    sleep(3 * SECOND).await;
    assert_eq!((commits.get(), other.inspect("*").await?.len()), (1, 0));
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn close_releases_no_lock_that_encloses_an_unfinished_write() -> Result {
    let [client, other] = Backend::memory().clients().await;
    assert!(
        client
            .lock("a")
            .call(|_| abandoned_at_each_level(&client, pending()))
            .await
            .is_err()
    );
    client.close().await;
    assert_eq!(other.inspect("*").await?.len(), 4);
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn nested_write_acquires_a_lock_whose_enclosing_hold_has_ended() -> Result {
    let client = Backend::memory().client().await;
    let again = client.lock("a").call(async |_| anyhow::Ok(()));
    let inner = client.lock("c").call_to_completion(|_| again);
    let (report, result) = oneshot::channel();
    let outer = client.lock("b").call_to_completion(async |_| {
        sleep(2 * SECOND).await;
        anyhow::Ok(report.send(inner.await).is_ok())
    });
    assert!(client.lock("a").max_hold(SECOND).call(|_| outer).await.is_err());
    result.await?
}

#[tokio::test(start_paused = true)]
async fn guard_starts_no_work_once_its_client_is_closing() -> Result {
    let (client, starts) = (Backend::memory().client().await, Counter::default());
    let guard = client.lock("a").await?;
    let write = guard.call_to_completion(|_| ready(Ok(starts.0.fetch_add(1, SeqCst))));
    let ((), written) = tokio::join!(biased; client.close(), write);
    assert_eq!((written, starts.get()), (Err(LockError::Closed), 0));
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn call_path_of_a_finished_write_does_not_enter_beside_a_nested_one() -> Result {
    let client = Backend::memory().client().await;
    let inner = client.lock("c").call_to_completion(|_| pending::<Result>());
    let outer = client.lock("b").call_to_completion(async |_| {
        assert!(timeout(SECOND, inner).await.is_err());
        anyhow::Ok(CallPath::current())
    });
    let path = client.lock("a").call(|_| outer).await?;
    for name in ["a", "b"] {
        assert!(
            path.clone().scope(client.lock(name).try_lock()).await?.is_none(),
            "{name}"
        );
    }
    Ok(())
}

/// A client that only tries never queues, so local handoffs between writes would starve it.
#[tokio::test(start_paused = true)]
async fn write_frees_its_lock_although_a_task_of_its_client_waits() -> Result {
    let [client, other] = Backend::memory().clients().await;
    let kinds = |client: &Client| [client.lock("a"), client.rw_lock("b").write()];
    for (own, foreign) in kinds(&client).into_iter().zip(kinds(&other)) {
        let guard = own.lock().await?;
        let mut waiter = Box::pin(own.lock());
        assert!(timeout(MILLI, &mut waiter).await.is_err());
        guard.call_to_completion(async |_| anyhow::Ok(())).await?;

        let next = foreign.try_lock().await?.expect("the lock is free");
        assert!(timeout(SECOND, &mut waiter).await.is_err());
        let token = next.token();
        next.unlock().await?;
        assert!(waiter.await?.token() > token);
    }
    Ok(())
}

#[tokio::test]
async fn future_stores_its_work_once() {
    let lock = Backend::memory().client().await.lock("a");
    let data = [0u8; 16_384];
    let write = lock.call_to_completion(move |_| ready(anyhow::Ok(data.len())));
    assert!(size_of_val(&write) < data.len() + 2048);
}
