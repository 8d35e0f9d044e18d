//! Sharding a hot lock: the stock is split over 16 shelves, and `lock_any` picks a free one.

use std::sync::atomic::{AtomicU32, Ordering::SeqCst};
use std::time::{Duration, Instant};

use anyhow::Result;
use futures_util::future::try_join_all;
use lockwright::{Client, Held};

mod support;

/// Stands in for the rows of a table, one for each shelf.
static SOLD: [AtomicU32; 16] = [const { AtomicU32::new(0) }; 16];

async fn sell_from(shelf: Held) -> Result<()> {
    let number: usize = shelf.name().trim_start_matches("shelf:").parse()?;
    let sold = SOLD[number].load(SeqCst);
    tokio::time::sleep(Duration::from_millis(100)).await; // would lose updates without the lock
    SOLD[number].store(sold + 1, SeqCst);
    Ok(())
}

#[tokio::main]
async fn main() -> Result<()> {
    let client = Client::connect(support::url()).await?;
    let started = Instant::now();
    let any_shelf = client.lock_any((0..SOLD.len()).map(|n| format!("shelf:{n}")));
    try_join_all((0..64).map(|_customer| any_shelf.call_to_completion(sell_from))).await?;
    let sold: u32 = SOLD.iter().map(|shelf| shelf.load(SeqCst)).sum();
    println!(
        "{sold} pairs sold from {} shelves, in {} ms",
        SOLD.len(),
        started.elapsed().as_millis()
    );
    Ok(())
}
