//! A semaphore: limits the calls to a third-party API to three at a time, across all hosts.

use std::time::{Duration, Instant};

use anyhow::Result;
use futures_util::future::try_join_all;
use lockwright::Client;

mod support;

async fn translate(text: &str) -> Result<String> {
    tokio::time::sleep(Duration::from_millis(200)).await; // simulated API latency
    Ok(text.replace("Guten Tag", "Good day"))
}

#[tokio::main]
async fn main() -> Result<()> {
    let client = Client::connect(support::url()).await?;
    let permits = client.semaphore("translator", 3);
    let started = Instant::now();
    try_join_all((1..=9).map(async |customer| {
        let text = permits.call(|_| translate("Guten Tag")).await?;
        println!(
            "{:>4} ms  {text}, customer {customer}",
            started.elapsed().as_millis()
        );
        anyhow::Ok(())
    }))
    .await?;
    Ok(())
}
