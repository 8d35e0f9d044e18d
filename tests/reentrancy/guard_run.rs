//! The work of `Guard::run` is a callee, like that of `with`.

use std::future::pending;
use std::task::Poll;

use futures_util::FutureExt;
use lockwright::LockError;
use tokio::time::timeout;

use crate::{HOUR, Result, clients, poll_once};

#[tokio::test(start_paused = true)]
async fn work_reenters_and_excludes_other_tasks() -> Result {
    let [client] = clients().await;
    let lock = client.lock("a");
    let guard = lock.lock().await?;
    let token = guard.token();
    let work = async {
        assert!(tokio::spawn(lock.try_lock()).await??.is_none());
        lock.call(async |held| anyhow::Ok(held.token())).await
    };
    assert_eq!(timeout(HOUR, guard.run(work)).await???, token);
    assert!(lock.try_lock().await?.is_some());
    Ok(())
}

/// Asserts that the next task still waits for the lock when this is dropped.
struct Cleanup<F: Future + Unpin>(F);

impl<F: Future + Unpin> Drop for Cleanup<F> {
    fn drop(&mut self) {
        let next = (&mut self.0).now_or_never();
        assert!(next.is_none(), "the lock has been handed off");
    }
}

/// A local handoff needs no request, so it shows at once that the guard has been dropped.
#[tokio::test(start_paused = true)]
async fn cancelled_work_is_dropped_before_the_release() -> Result {
    let [client] = clients().await;
    let guard = client.lock("a").await?;
    let mut next = client.lock("a").lock().boxed();
    assert!(poll_once(&mut next).await.is_pending());
    let work = async {
        let _cleanup = Cleanup(&mut next);
        pending::<()>().await;
    };
    assert!(poll_once(&mut guard.run(work).boxed()).await.is_pending());
    assert!(matches!(poll_once(&mut next).await, Poll::Ready(Ok(_))));
    Ok(())
}

/// The work can own a future that has already run under the guard.
#[tokio::test(start_paused = true)]
async fn unpolled_work_is_dropped_before_the_release() -> Result {
    let [client] = clients().await;
    for method in ["run", "with", "call"] {
        let guard = client.lock(method).await?;
        let mut next = client.lock(method).lock().boxed();
        assert!(poll_once(&mut next).await.is_pending());
        let cleanup = Cleanup(&mut next);
        let work = async move {
            drop(cleanup);
            anyhow::Ok(())
        };
        match method {
            "run" => drop(guard.run(work)),
            "with" => drop(guard.with(|_| work)),
            _ => drop(guard.call(|_| work)),
        }
        assert!(matches!(poll_once(&mut next).await, Poll::Ready(Ok(_))));
    }
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn question_mark_converts_a_loss() -> Result {
    #[derive(Debug, PartialEq, thiserror::Error)]
    #[error(transparent)]
    struct AppError(#[from] LockError);

    let [client] = clients().await;
    let (unlocked, run) = (client.lock("a").await?, client.lock("b").await?);
    assert!(["a", "b"].into_iter().all(|name| client.faults().unwrap().lose_lock(name)));
    let unlock = async {
        unlocked.unlock().await?;
        Ok(())
    };
    assert_eq!(unlock.await, Err(AppError(LockError::Lost)));
    let run = async {
        run.run(pending::<()>()).await?;
        Ok(())
    };
    assert_eq!(run.await, Err(AppError(LockError::Lost)));
    Ok(())
}
