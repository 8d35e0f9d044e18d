//! Three hosts run the same `clokwerk` schedule, and each tick's job runs on one of them.
//!
//! This is for a program that already has a scheduler. Otherwise, `spawn_every` is simpler.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use anyhow::Result;
use clokwerk::{AsyncScheduler, TimeUnits};
use futures_util::future::try_join_all;
use lockwright::{Client, Lock, current_slot};
use tokio::time::{sleep, timeout};

mod support;

const PERIOD_SECONDS: u32 = 1;
const TICKS: usize = 3;
/// Ends a job that hangs, which would otherwise keep its lock.
const JOB_LIMIT: Duration = Duration::from_secs(8);

/// Uses a task, so that a job's panic does not end the scheduler's loop.
async fn run_tick(
    lock: Lock,
    slot: SystemTime,
    job: impl Future<Output = Result<()>> + Send + 'static,
) -> Result<Option<()>> {
    let limited = async |_| timeout(JOB_LIMIT, job).await?;
    let tick = async move { lock.call_to_completion(|_| lock.call_once(slot, limited)).await };
    tokio::spawn(tick).await?
}

async fn sync_prices(client: &Client, host: u32) -> Result<()> {
    // clokwerk fires at multiples of the period, but does not pass the job its scheduled time.
    let slot = current_slot(Duration::from_secs(PERIOD_SECONDS.into()))?;
    let tick = slot.duration_since(UNIX_EPOCH)?.as_secs();
    let job = async move {
        println!("tick {tick}: ran on host {host}");
        anyhow::Ok(())
    };
    if run_tick(client.lock("sync-prices"), slot, job).await?.is_none() {
        println!("tick {tick}: skipped on host {host}");
    }
    Ok(())
}

async fn run_host(host: u32) -> Result<()> {
    let client = Client::connect(support::url()).await?;
    let (report, mut reports) = tokio::sync::mpsc::unbounded_channel();
    let mut scheduler = AsyncScheduler::new();
    let job_client = client.clone();
    scheduler.every(PERIOD_SECONDS.seconds()).run(move || {
        let (client, report) = (job_client.clone(), report.clone());
        async move { drop(report.send(sync_prices(&client, host).await)) }
    });
    while reports.len() < TICKS {
        scheduler.run_pending().await;
        sleep(Duration::from_millis(50)).await;
    }
    client.close().await;
    while let Ok(outcome) = reports.try_recv() {
        outcome?;
    }
    Ok(())
}

#[tokio::main]
async fn main() -> Result<()> {
    try_join_all((1..=3).map(run_host)).await?;
    Ok(())
}
