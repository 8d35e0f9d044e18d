//! Reentrancy that follows the call path: `Lock::with` and its variants.

use std::future::pending;
use std::sync::atomic::{AtomicU32, Ordering::SeqCst};
use std::time::Duration;

use client_support::clients::{wait_for_waiters, wait_until_no_locks};
use client_support::harness::Backend;
use futures_util::future::BoxFuture;
use lockwright::{Lock, LockError, LossReason, WithError, block_on};
use support::progress::try_join_steadily;
use support::time::with_timeout;
use tokio::sync::oneshot;
use tokio::task::yield_now;
use tokio::time::sleep;

use crate::{HOUR, MILLI, Result};

/// Returns the token of each level, alternating between `with` and `Guard::run`.
fn recurse(lock: Lock, depth: u32) -> BoxFuture<'static, Result<Vec<i64>>> {
    Box::pin(async move {
        let descend = async |token| {
            let mut tokens = if depth == 0 {
                Vec::new()
            } else {
                recurse(lock.clone(), depth - 1).await?
            };
            tokens.push(token);
            anyhow::Ok(tokens)
        };
        if depth.is_multiple_of(2) {
            lock.with(|held| descend(held.token())).await?
        } else {
            let guard = lock.try_lock().await?.expect("a free lock or a re-entry");
            let token = guard.token();
            guard.run(descend(token)).await?
        }
    })
}

pub async fn callees_reenter(backend: &Backend) -> Result {
    let client = backend.client().await;
    for lock in [
        client.lock("a"),
        client.fair_lock("b"),
        client.rw_lock("c").write(),
        client.rw_lock("d").read(),
        client.lock_all(["e", "f"]),
        client.lock_any(["g", "h"]),
    ] {
        // The outermost level is `with` in one recursion, and `run` in the other.
        for depth in [20, 21] {
            let recursion = tokio::spawn(recurse(lock.clone(), depth));
            let tokens = with_timeout("the recursion", recursion).await??;
            assert_eq!(tokens, vec![tokens[0]; depth as usize + 1]);
            wait_until_no_locks(&client).await;
        }
    }
    Ok(())
}

pub async fn siblings_exclude_each_other(backend: &Backend) -> Result {
    let client = backend.client().await;
    for name in ["outer", "unrelated"] {
        let count = AtomicU32::new(0);
        let increment = async || {
            let seen = count.load(SeqCst);
            yield_now().await;
            count.store(seen + 1, SeqCst);
        };
        let siblings = (0..50).map(async |n| {
            if n % 2 == 0 {
                client.lock(name).with(|_| increment()).await?;
            } else {
                let _guard = client.lock(name).await?;
                increment().await;
            }
            anyhow::Ok(())
        });
        client.lock("outer").with(|_| try_join_steadily(siblings)).await??;
        assert_eq!(count.load(SeqCst), 50);
    }
    Ok(())
}

pub async fn only_callees_reenter(backend: &Backend) -> Result {
    let [one, other] = backend.clients().await;
    let work = async |_| {
        assert!(tokio::spawn(one.lock("a").try_lock()).await??.is_none());
        let attempt = other.lock("a").try_with_for(10 * MILLI, async |_| ());
        assert_eq!(attempt.await, Ok(None));
        anyhow::Ok(one.lock("a").await?)
    };
    let escaped = one.lock("a").with(work).await??;
    assert!(escaped.is_held(), "the last guard releases the lock");
    assert!(one.lock("a").try_lock().await?.is_none());
    assert!(other.lock("a").try_lock().await?.is_none());
    escaped.unlock().await?;
    assert_eq!(
        other.lock("a").try_with_for(Duration::ZERO, async |_| 7).await,
        Ok(Some(7))
    );
    Ok(())
}

pub async fn reads_nest_while_a_writer_waits(backend: &Backend) -> Result {
    let [one, other] = backend.clients().await;
    let rw = one.rw_lock("a");
    for (outer, can_write) in [(rw.write(), true), (rw.read(), false)] {
        let work = async |_| {
            let writer = tokio::spawn(other.rw_lock("a").write().lock());
            wait_for_waiters(&one, "a", 1).await;
            // Outlast the window in which any reader could join the hold.
            sleep(30 * MILLI).await;
            let reads = (rw.read().await?, rw.read().await?);
            assert!(rw.write().try_lock().await?.is_none());
            let upgrade = rw.read().with(|_| rw.write().lock()).await?;
            assert_eq!(upgrade.err(), Some(LockError::Deadlock));
            drop(reads);
            let write = rw.read().with(|_| rw.write().lock()).await?;
            assert_eq!(write.is_ok(), can_write, "no sibling reads any longer");
            anyhow::Ok(writer)
        };
        let writer = with_timeout("the work", outer.with(work)).await??;
        with_timeout("the writer", writer).await??.unlock().await?;
    }
    Ok(())
}

pub async fn loss_has_a_reason_and_any_output(backend: &Backend) -> Result {
    let [one, other] = backend.clients().await;
    let lost = |reason, output| Err(WithError::Lost { reason, output });
    let hang = |_| pending::<u8>();
    let limited = one.lock("a").max_hold(20 * MILLI);
    assert_eq!(limited.with(hang).await, lost(LossReason::MaxHold, None));
    let nested = one.lock("a").with(|_| limited.with(hang)).await?;
    assert_eq!(nested, lost(LossReason::MaxHold, None));

    let guard = one.lock("b").await?;
    other.force_release(&other.inspect("b").await?[0]).await?;
    assert_eq!(
        with_timeout("the work", guard.with(hang)).await,
        lost(LossReason::Forgotten, None)
    );

    let close_and_finish = async |_| {
        // One poll closes the client, without giving `with` a chance to cancel.
        futures_util::FutureExt::now_or_never(one.close());
        7
    };
    assert_eq!(
        one.lock("c").with(close_and_finish).await,
        lost(LossReason::Closed, Some(7))
    );
    assert_eq!(
        one.lock("c").with(hang).await,
        Err(WithError::Acquire(LockError::Closed))
    );
    Ok(())
}

pub async fn held_ends_with_the_work(backend: &Backend) -> Result {
    let lock = backend.client().await.lock("a");
    let (held, next) = tokio::join!(biased; lock.with(async |held| held), lock.lock());
    let (held, next) = (held?, next?);
    assert!(!held.is_held() && held.token() < next.token());
    with_timeout("the loss", held.lost()).await;
    Ok(())
}

pub async fn blocking_work_outlives_its_caller(backend: &Backend) -> Result {
    let [one, other] = backend.clients().await;
    let (started, has_started) = oneshot::channel();
    let (finish, may_finish) = oneshot::channel::<()>();
    let caller = tokio::spawn(one.lock("a").await?.with_blocking(move |held| {
        let reentry = block_on(one.lock("a").try_lock()).unwrap();
        started.send(reentry.map(|guard| guard.token()) == Some(held.token())).unwrap();
        may_finish.blocking_recv()
    }));
    assert!(has_started.await?, "blocking work can re-enter");
    caller.abort();
    assert!(caller.await.unwrap_err().is_cancelled());
    assert!(other.lock("a").try_lock().await?.is_none());
    drop(finish);
    Ok(with_timeout("the lock", other.lock("a").lock()).await?.unlock().await?)
}

pub async fn work_composes_with_keep_for(backend: &Backend) -> Result {
    let [one, other] = backend.clients().await;
    one.lock("a").with(async |held| held.keep_for(HOUR)).await??;
    one.lock("b").await?.with_blocking(|held| held.keep_for(HOUR)).await??;
    one.close().await;
    assert!(other.lock_any(["a", "b"]).try_lock().await?.is_none());
    Ok(())
}
