//! A countdown latch: a report waits until all five parts of an import have finished, on any host.

use std::sync::atomic::{AtomicU32, Ordering::SeqCst};
use std::time::Duration;

use anyhow::Result;
use futures_util::future::try_join_all;
use lockwright::Client;

mod support;

/// Stands in for a database row: the number of unfinished parts.
static REMAINING: AtomicU32 = AtomicU32::new(5);

async fn import(part: u64) -> Result<()> {
    let client = Client::connect(support::url()).await?;
    tokio::time::sleep(Duration::from_millis(100 * part)).await;
    let count_down = async move |_| {
        println!("part {part} is done");
        REMAINING.fetch_sub(1, SeqCst);
        Ok(())
    };
    client.lock("import").call_to_completion(count_down).await
}

async fn load_remaining() -> Result<u32> {
    Ok(REMAINING.load(SeqCst))
}

async fn report() -> Result<()> {
    let client = Client::connect(support::url()).await?;
    let parts = client.rw_lock("import").cached();
    loop {
        let remaining = parts.get(load_remaining()).await?;
        if *remaining == 0 {
            break;
        }
        parts.changed(&remaining).await; // wakes on the next write, without polling
    }
    println!("the import is complete");
    client.close().await;
    Ok(())
}

#[tokio::main]
async fn main() -> Result<()> {
    tokio::try_join!(report(), try_join_all((1..=5).map(import)))?;
    Ok(())
}
