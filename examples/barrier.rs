//! A barrier: no worker starts a round until all three have finished the previous one.

use std::sync::atomic::{AtomicU64, Ordering::SeqCst};
use std::time::Duration;

use anyhow::Result;
use futures_util::future::try_join_all;
use lockwright::{Cached, Client};

mod support;

const WORKERS: u64 = 3;
/// Stands in for a database row: the total number of arrivals at the barrier.
static ARRIVED: AtomicU64 = AtomicU64::new(0);

async fn wait_at_barrier(client: &Client, arrived: &Cached<u64>, round: u64) -> Result<()> {
    let arrive = async |_| anyhow::Ok(ARRIVED.fetch_add(1, SeqCst));
    client.lock("rounds").call_to_completion(arrive).await?;
    loop {
        let seen = arrived.get(async { anyhow::Ok(ARRIVED.load(SeqCst)) }).await?;
        if *seen >= WORKERS * round {
            return Ok(());
        }
        arrived.changed(&seen).await;
    }
}

async fn work(worker: u64) -> Result<()> {
    let client = Client::connect(support::url()).await?;
    let arrived = client.rw_lock("rounds").cached();
    for round in 1..=3 {
        tokio::time::sleep(Duration::from_millis(30 * worker)).await;
        println!("worker {worker} finished round {round}");
        wait_at_barrier(&client, &arrived, round).await?;
    }
    client.close().await;
    Ok(())
}

#[tokio::main]
async fn main() -> Result<()> {
    try_join_all((1..=WORKERS).map(work)).await?;
    Ok(())
}
