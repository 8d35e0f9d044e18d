//! Graceful shutdown of a job runner: queued jobs leave the queue at once, the running one finishes,
//! and the next holder need not wait for a lease.
//!
//! Press Ctrl-C while it works, or send it a SIGTERM, as systemd and Kubernetes do.

use std::time::Duration;

use anyhow::Result;
use futures_util::future::join_all;
use lockwright::Client;
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::watch;

mod support;

async fn run_job(client: &Client, mut is_stopping: watch::Receiver<bool>) -> Result<()> {
    // Only the wait is cancelled. Racing `Lock::call` with the signal would cancel the job too.
    let guard = tokio::select! {
        biased;
        _ = is_stopping.wait_for(|it| *it) => return Ok(()),
        guard = client.fair_lock("jobs").lock() => guard?,
    };
    let job = async |_| {
        println!("job started");
        tokio::time::sleep(Duration::from_secs(1)).await;
        println!("job finished");
        Ok(())
    };
    guard.call(job).await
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

    // `try_join_all` would cancel the running job as soon as a queued one fails.
    let results = join_all((0..100).map(|_| run_job(&client, is_stopping.clone()))).await;
    client.close().await; // waits until the backend has acknowledged every release

    let is_free = next.lock("jobs").try_lock().await?.is_some();
    println!("lock is free after shutdown: {is_free}");
    next.close().await;
    results.into_iter().collect()
}
