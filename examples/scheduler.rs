//! Three hosts run the same `clokwerk` schedule, and each tick's job runs on one of them.

use std::time::{Duration, UNIX_EPOCH};

use anyhow::Result;
use clokwerk::{AsyncScheduler, TimeUnits};
use futures_util::future::try_join_all;
use lockwright::{Client, current_slot};
use tokio::time::sleep;

mod support;

const PERIOD_SECONDS: u32 = 1;
const TICKS: usize = 3;

async fn sync_prices(client: &Client, host: u32) -> Result<()> {
    // clokwerk fires at multiples of the period, but does not pass the job its scheduled time.
    let slot = current_slot(Duration::from_secs(PERIOD_SECONDS.into()))?;
    let tick = slot.duration_since(UNIX_EPOCH)?.as_secs();
    let work = async move |_| {
        println!("tick {tick}: ran on host {host}");
        anyhow::Ok(())
    };
    let lock = client.lock("sync-prices");
    if lock.call_to_completion(|_| lock.call_once(slot, work)).await?.is_none() {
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
