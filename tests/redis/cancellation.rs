//! Futures that are dropped before they complete.

use std::pin::pin;
use std::task::Poll;

use client_support::clients::{wait_for_waiters, wait_until_no_locks};
use futures_util::future::poll_fn;
use support::server::Server;
use support::time::{with_timeout, within};
use tokio::time::{sleep, timeout};

use crate::harness::{MARGIN, connect};
use crate::{MILLI, Result};

/// Polls `work` at most `times` times, then drops it.
async fn poll_then_drop<F: Future>(times: usize, work: F) {
    let (mut work, mut remaining) = (pin!(work), times);
    let polling = poll_fn(|context| {
        if remaining == 0 || work.as_mut().poll(context).is_ready() {
            return Poll::Ready(());
        }
        remaining -= 1;
        if remaining == 0 {
            Poll::Ready(())
        } else {
            Poll::Pending
        }
    });
    let _ = timeout(20 * MILLI, polling).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs Redis"]
async fn dropping_a_future_after_any_poll_leaks_nothing() -> Result {
    let server = Server::start();
    let (one, other) = (connect(server.url()).await, connect(server.url()).await);
    let locks = [
        one.lock("a"),
        one.fair_lock("a"),
        one.rw_lock("a").read(),
        one.semaphore("a", 2),
        one.lock_all(["a", "b"]),
        one.lock_any(["a", "b"]),
    ];
    for polls in 0..6 {
        for lock in &locks {
            poll_then_drop(polls, lock.lock()).await;
            poll_then_drop(polls, lock.try_lock()).await;
            poll_then_drop(polls, with_timeout("the lock", lock.lock()).await?.unlock()).await;
            poll_then_drop(
                polls,
                with_timeout("the lock", lock.lock()).await?.run(sleep(MILLI)),
            )
            .await;
            poll_then_drop(
                polls,
                with_timeout("the lock", lock.lock()).await?.keep_for(MILLI),
            )
            .await;
            let guard = with_timeout("the lock", other.lock("a").lock()).await?;
            poll_then_drop(polls, lock.lock()).await;
            guard.unlock().await?;
        }
        wait_until_no_locks(&other).await;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs Redis"]
async fn cancelled_writer_unblocks_queued_readers() -> Result {
    let server = Server::start();
    let [one, two, three] = [(); 3].map(|()| connect(server.url()));
    let (one, two, three) = tokio::join!(one, two, three);
    let reader = one.rw_lock("a").read().await?;
    let writer = tokio::spawn(two.lock("a").lock());
    wait_for_waiters(&one, "a", 1).await;
    let queued_readers =
        [&two, &three].map(|client| tokio::spawn(client.rw_lock("a").read().lock()));
    wait_for_waiters(&one, "a", 3).await;
    writer.abort();
    for read in queued_readers {
        within(MARGIN, read).await??.unlock().await?;
    }
    assert!(reader.is_held());
    Ok(())
}
