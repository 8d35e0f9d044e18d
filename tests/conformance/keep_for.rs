//! `Guard::keep_for`: holds that outlive their guard for a fixed duration.

use std::time::Duration;

use client_support::clients::{wait_for_waiters, wait_until_no_locks};
use client_support::harness::{Backend, spawn_waiter};
use futures_util::FutureExt;
use futures_util::future::try_join_all;
use lockwright::{LockError, Owner};
use support::time::with_timeout;
use tokio::time::Instant;

use crate::{HOUR, MILLI, Result, SECOND};

/// The lock is kept for the requested duration, regardless of the remaining lease.
pub async fn kept_lock_is_held_until_it_expires(backend: &Backend) -> Result {
    let [one, other] = backend.clients().await;
    let (duration, started) = (3 * SECOND, Instant::now());
    for lock in [
        one.lock("a"),
        one.fair_lock("b"),
        backend.semaphore(&one, "c", 1),
        one.lock_all(["d", "e"]),
    ] {
        lock.lock().await?.keep_for(duration).await?;
    }
    let is_busy = one.lock("a").try_lock().await?.is_none();
    assert!(is_busy || started.elapsed() > duration - 100 * MILLI);
    let waiter = other.lock_all(["a", "b", "c", "d", "e"]).lock();
    let (_, guard) = tokio::join!(one.close(), waiter);
    let waited = started.elapsed();
    // Without `keep_for`, the wait would be none, or the lease of 30 s.
    assert!(
        waited > duration - 100 * MILLI && waited < 25 * SECOND,
        "{waited:?}"
    );
    guard?.unlock().await?;

    // A multi-lock keeps all of its names or none. A kept lock excludes even its own owner.
    let both = other.lock_all(["a", "b"]).await?;
    other.force_release(&other.inspect("b").await?[0]).await?;
    assert_eq!(both.keep_for(HOUR).await, Err(LockError::Lost));
    wait_until_no_locks(&other).await;
    let owner = Owner::new();
    owner.scope(other.lock("c")).await?.keep_for(HOUR).await?;
    assert!(owner.scope(other.lock("c").try_lock()).await?.is_none());

    // A zero duration releases the lock, and so does cancelling `keep_for`.
    other.lock("a").await?.keep_for(Duration::ZERO).await?;

    while other.lock("a").await?.keep_for(HOUR).now_or_never().is_some() {
        // The request completed before it could be cancelled. Clean up and retry.
        other.force_release(&other.inspect("a").await?[0]).await?;
    }
    with_timeout("the lock", other.lock("a").lock()).await?.unlock().await?;

    let closing = backend.client().await;
    let guard = closing.lock("closing").await?;
    let (kept, ()) = tokio::join!(guard.keep_for(HOUR), closing.close());
    assert_eq!(
        kept.is_ok(),
        other.lock("closing").try_lock().await?.is_none(),
        "the result should match the server's state"
    );

    // A hold that may have been kept must not be handed to a local waiter.
    let client = backend.client().await;
    let (name, cancelled, next) = loop {
        let name = fastrand::u64(..).to_string();
        let (guard, queued) = (client.lock(&name).await?, spawn_waiter(client.lock(&name)));
        let ticket = client.inspect(&name).await?[0].holders[0].ticket.clone();
        if guard.keep_for(HOUR).now_or_never().is_none() {
            break (name, ticket, with_timeout("the waiter", queued).await??);
        }
        queued.abort(); // the request completed before it could be cancelled, so retry
    };
    let holders = client.inspect(&name).await?.remove(0).holders;
    assert!(
        matches!(&holders[..], [own] if own.ticket != cancelled && own.left < Some(HOUR / 2)),
        "the waiter should have its own hold: {holders:?}"
    );
    Ok(next.unlock().await?)
}

pub async fn keeping_a_read_does_not_affect_other_readers(backend: &Backend) -> Result {
    let [one, other] = backend.clients().await;
    let read = one.rw_lock("a").read();
    let (kept, other_reader) = (read.lock().await?, read.lock().await?);
    let started = Instant::now();
    kept.keep_for(SECOND).await?;
    assert!(other_reader.is_held());
    other_reader.unlock().await?;
    let writer = with_timeout("the lock", other.lock("a").lock()).await?;
    assert!(
        started.elapsed() > 900 * MILLI,
        "the kept read should still block writers"
    );
    Ok(writer.unlock().await?)
}

pub async fn read_can_be_kept_while_a_writer_waits(backend: &Backend) -> Result {
    let [one, other] = backend.clients().await;
    let read = one.rw_lock("a").read();
    let (kept, other_reader) = (read.lock().await?, read.lock().await?);
    let writer = tokio::spawn(other.rw_lock("a").write().lock());
    wait_for_waiters(&one, "a", 1).await;
    let started = Instant::now();
    kept.keep_for(SECOND).await?;
    assert!(other_reader.is_held());
    other_reader.unlock().await?;
    let writer = with_timeout("the writer", writer).await??;
    assert!(
        started.elapsed() > 900 * MILLI,
        "the kept read should still block writers"
    );
    Ok(writer.unlock().await?)
}

pub async fn reentries_extend_one_kept_hold(backend: &Backend) -> Result {
    let [one, other] = backend.clients().await;
    let lock = one.lock("a");
    let keep = async |hours| lock.lock().await?.keep_for(hours * HOUR).await;
    let extend = async |_| {
        keep(1).await?;
        try_join_all([4, 2, 3].map(keep)).await?;
        // The kept hold and the caller's.
        assert_eq!(other.inspect("a").await?[0].holders.len(), 2);
        let _cancelled = keep(1).now_or_never();
        keep(8).await
    };
    lock.with(extend).await??;
    let holders = other.inspect("a").await?.remove(0).holders;
    let longest = holders.iter().filter_map(|holder| holder.left).max();
    assert!(longest > Some(7 * HOUR), "{holders:?}");
    Ok(())
}
