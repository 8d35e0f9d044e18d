use anyhow::Result;
use lockwright::Client;
use std::sync::atomic::{AtomicU32, Ordering::SeqCst};
use std::time::Duration;
use tokio::time::{sleep, timeout};

static STOCK: AtomicU32 = AtomicU32::new(2); // stands for your database

async fn sell_one() -> Result<()> {
    let stock = STOCK.load(SeqCst);
    if stock == 0 {
        println!("sold out");
        return Ok(());
    }
    sleep(Duration::from_millis(10)).await; // takes the payment
    STOCK.store(stock - 1, SeqCst);
    println!("sold one, {} left", stock - 1);
    Ok(())
}

#[tokio::main]
async fn main() -> Result<()> {
    let client = Client::connect("memory://").await?; // or redis://127.0.0.1
    let write = async |_| timeout(Duration::from_secs(8), sell_one()).await?;
    let buy = || client.lock("stock").call_to_completion(write);
    let bought = tokio::try_join!(buy(), buy(), buy());
    client.close().await;
    bought?;
    Ok(())
}
