//! Graceful shutdown of a job runner: queued jobs leave the queue at once, the running one finishes,
//! and the next holder need not wait for a lease.
//!
//! Press Ctrl-C while it works, or send it a SIGTERM, as systemd and Kubernetes do.

use std::time::Duration;

use anyhow::Result;
use futures_util::future::join_all;
use lockwright::{Client, Lock};
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::watch;

mod support;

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

async fn job() -> Result<()> {
    println!("job started");
    tokio::time::sleep(Duration::from_secs(1)).await;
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
    let (stop, is_stopping) = watch::channel(false);
    tokio::spawn(async move {
        tokio::select! {
            _ = interrupt.recv() => {}
            _ = terminate.recv() => {}
        }
        println!("stopping");
        stop.send_replace(true);
    });

    let runs = (0..100).map(async |_| {
        let mut is_stopping = is_stopping.clone();
        run(
            client.fair_lock("jobs"),
            is_stopping.wait_for(|it| *it),
            job(),
        )
        .await
    });
    // `try_join_all` would stop waiting for the running job as soon as a queued one fails.
    let results = join_all(runs).await;
    client.close().await; // waits until the backend has acknowledged every release

    let is_free = next.lock("jobs").try_lock().await?.is_some();
    println!("lock is free after shutdown: {is_free}");
    next.close().await;
    results.into_iter().try_for_each(|result| result.map(drop))
}
