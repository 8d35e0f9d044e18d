//! A condition variable: a buyer waits until three pairs of shoes are in stock.

use std::sync::atomic::{AtomicU32, Ordering::SeqCst};
use std::time::Duration;

use anyhow::Result;
use lockwright::Client;

mod support;

/// Stands in for a row in a database.
static STOCK: AtomicU32 = AtomicU32::new(0);

async fn deliver() -> Result<()> {
    let client = Client::connect(support::url()).await?;
    for _ in 0..5 {
        tokio::time::sleep(Duration::from_millis(50)).await;
        let add_pair = async |_| {
            println!("{} in stock", STOCK.fetch_add(1, SeqCst) + 1);
            anyhow::Ok(())
        };
        client.lock("stock").call_to_completion(add_pair).await?;
    }
    Ok(())
}

async fn buy(pairs: u32) -> Result<()> {
    let client = Client::connect(support::url()).await?;
    let stock = client.rw_lock("stock").cached();
    loop {
        let seen = stock.get(async { anyhow::Ok(STOCK.load(SeqCst)) }).await?;
        if *seen < pairs {
            stock.changed(&seen).await;
            continue;
        }
        // Check again under the lock, because another buyer may have been first.
        let sell = async move |_| {
            let in_stock = STOCK.load(SeqCst) >= pairs;
            if in_stock {
                let remaining = STOCK.fetch_sub(pairs, SeqCst) - pairs;
                println!("sold {pairs}, {remaining} remaining");
            }
            anyhow::Ok(in_stock)
        };
        if client.lock("stock").call_to_completion(sell).await? {
            client.close().await;
            return Ok(());
        }
    }
}

#[tokio::main]
async fn main() -> Result<()> {
    tokio::try_join!(deliver(), buy(3))?;
    Ok(())
}
