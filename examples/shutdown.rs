//! Graceful shutdown: releases all locks on exit, so that the next holder need not wait for a lease.
//!
//! Press Ctrl-C while it works, or send it a SIGTERM, as systemd and Kubernetes do.

use std::time::Duration;

use anyhow::Result;
use lockwright::Client;
use tokio::signal::unix::{SignalKind, signal};

mod support;

async fn run_jobs(client: &Client) -> Result<()> {
    loop {
        let job = async |_| {
            println!("job started");
            tokio::time::sleep(Duration::from_secs(60)).await;
            anyhow::Ok(())
        };
        client.lock("jobs").call(job).await?;
    }
}

#[tokio::main]
async fn main() -> Result<()> {
    let next = Client::connect(support::url()).await?;
    let client = Client::connect(support::url()).await?;
    // Before the first job starts. `ctrl_c()` would install its handler only when polled.
    let mut interrupt = signal(SignalKind::interrupt())?;
    let mut terminate = signal(SignalKind::terminate())?;
    tokio::select! {
        result = run_jobs(&client) => result?,
        _ = interrupt.recv() => {} // cancels the job and drops its guard
        _ = terminate.recv() => {}
    }
    client.close().await; // waits until the backend has acknowledged every release

    let is_free = next.lock("jobs").try_lock().await?.is_some();
    println!("lock is free after shutdown: {is_free}");
    next.close().await;
    Ok(())
}
