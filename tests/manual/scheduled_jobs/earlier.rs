//! What the manual and the examples taught before the library had runners. Programs have copied it.

use std::panic::AssertUnwindSafe;
use std::time::{Duration, SystemTime};

use anyhow::{Result, bail};
use futures_util::FutureExt;
use futures_util::future::join_all;
use lockwright::{Client, Lock, LockError};
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

use super::stopping::run;

pub const JOB_LIMIT: Duration = Duration::from_secs(8);

/// Returns `false` if the host stopped before its turn.
pub async fn run_slot(
    lock: Lock,
    slot: SystemTime,
    stop: impl Future,
    job: impl Future<Output = Result<()>> + Send + 'static,
) -> Result<bool> {
    let guard = tokio::select! {
        biased;
        _ = stop => return Ok(false),
        guard = lock.lock() => guard?,
    };
    guard.call_to_completion(|_| lock.call_once(slot, |_| job)).await.map(|_| true)
}

/// Skips the ticks during a long run.
pub async fn sync(
    client: &Client,
    slot: SystemTime,
    job: impl Future<Output = Result<()>> + Send + 'static,
) -> Result<()> {
    let lock = client.lock("sync");
    if let Some(guard) = lock.try_lock().await? {
        guard.call_to_completion(|_| lock.call_once(slot, |_| job)).await?;
    }
    Ok(())
}

/// Does not retry a failed job.
pub async fn report(
    client: &Client,
    slot: SystemTime,
    job: impl Future<Output = Result<()>> + Send + 'static,
) -> Result<()> {
    let lock = client.lock("report");
    let attempt = async move |_| Ok::<_, LockError>(job.await);
    let outcome = lock.call_to_completion(|_| lock.call_once(slot, attempt)).await?;
    outcome.unwrap_or(Ok(()))
}

/// Runs one job on two schedules.
pub async fn back_up(
    client: &Client,
    schedule: &str,
    slot: SystemTime,
    job: impl Future<Output = Result<()>> + Send + 'static,
) -> Result<()> {
    let own = client.lock(format!("backup:{schedule}"));
    let exclusively = client.lock("backup").call(|_| job);
    own.call_to_completion(|_| own.call_once(slot, |_| exclusively)).await?;
    Ok(())
}

/// Queues all jobs at once, and survives their panics.
pub async fn run_all(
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
