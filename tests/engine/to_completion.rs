//! `call_to_completion`, which neither its caller nor a loss can cut short.

use std::future::ready;
use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;

use futures_util::FutureExt;
use lockwright::{Lock, LockError, Owner};
use tokio::time::{sleep, timeout};

use crate::caches::{Counter, get_or, setup};
use crate::{Result, SECOND};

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
