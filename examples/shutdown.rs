//! Graceful shutdown of a job runner: queued jobs leave the queue at once, the running one finishes,
//! and the next holder need not wait for a lease.
//!
//! Press Ctrl-C while it works, or send it a SIGTERM, as systemd and Kubernetes do.

use std::panic::AssertUnwindSafe;
use std::time::Duration;

use anyhow::{Result, bail};
use futures_util::FutureExt;
use futures_util::future::join_all;
use lockwright::{Client, Lock};
use tokio::signal::unix::{SignalKind, signal};
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;

mod support;

/// Ends a job that hangs, which would otherwise keep its lock.
const JOB_LIMIT: Duration = Duration::from_secs(8);

/// Leaves the queue when `stop` completes, but lets a job finish. The job should be one write,
/// because it continues even if its lock is lost.
///
/// Returns `false` if the job was not started, so do not acknowledge it then.
async fn run(
    queue: Lock,
    stop: impl Future,
    job: impl Future<Output = Result<()>> + Send + 'static,
) -> Result<bool> {
    let guard = tokio::select! {
        biased; // starts no job once `stop` has completed
        _ = stop => return Ok(false),
        guard = queue.lock() => guard?,
    };
    guard.call_to_completion(|_| job).await.map(|()| true)
}

/// Catches a job's panic, which would end the others. Spawned tasks would queue in any order.
async fn run_all(
    queue: Lock,
    stop: CancellationToken,
    jobs: impl Iterator<Item = impl Future<Output = Result<()>> + Send + 'static>,
) -> Vec<Result<bool>> {
    let runs = jobs.map(async |job| {
        let limited = async { timeout(JOB_LIMIT, job).await? };
        let turn = run(queue.clone(), stop.cancelled(), limited);
        let outcome = AssertUnwindSafe(turn).catch_unwind().await;
        outcome.unwrap_or_else(|_| bail!("the job has panicked"))
    });
    // `try_join_all` would stop waiting for the running job as soon as a queued one fails.
    join_all(runs).await
}

async fn job() -> Result<()> {
    println!("job started");
    sleep(Duration::from_secs(1)).await;
    println!("job finished");
    Ok(())
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<()> {
    let next = Client::connect(support::url()).await?;
    let client = Client::connect(support::url()).await?;
    // Before the first job starts. `ctrl_c()` would install its handler only when polled.
    let mut interrupt = signal(SignalKind::interrupt())?;
    let mut terminate = signal(SignalKind::terminate())?;
    let stop = CancellationToken::new();
    let on_signal = stop.clone();
    tokio::spawn(async move {
        tokio::select! {
            _ = interrupt.recv() => {}
            _ = terminate.recv() => {}
        }
        println!("stopping");
        on_signal.cancel();
    });

    let results = run_all(client.fair_lock("jobs"), stop, (0..100).map(|_| job())).await;
    client.close().await; // waits until the backend has acknowledged every release

    let is_free = next.lock("jobs").try_lock().await?.is_some();
    println!("lock is free after shutdown: {is_free}");
    next.close().await;
    results.into_iter().try_for_each(|result| result.map(drop))
}
