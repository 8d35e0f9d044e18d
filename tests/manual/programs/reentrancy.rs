use anyhow::Result;
use lockwright::Client;
use std::time::Duration;

/// Locks the ledger at each level, and runs `work` at the third.
async fn descend(client: &Client, level: u32, work: impl Future<Output = Result<()>>) -> Result<()> {
    let ledger = client.lock("ledger").timeout(Duration::from_secs(5)); // limits only the wait
    ledger.call(async |_| {
        println!("level {level} has the lock");
        match level {
            3 => work.await,
            _ => Box::pin(descend(client, level + 1, work)).await, // re-enters
        }
    }).await
}

async fn try_from_outside(other: &Client) -> Result<()> {
    match other.lock("ledger").try_lock().await? {
        Some(_) => println!("another process gets the lock"),
        None => println!("another process is locked out"),
    }
    Ok(())
}

#[tokio::main]
async fn main() -> Result<()> {
    let url = "memory://bank"; // or redis://127.0.0.1
    let (client, other) = (Client::connect(url).await?, Client::connect(url).await?);
    let work = try_from_outside(&other); // runs only when level 3 awaits it
    descend(&client, 1, work).await?;
    println!("level 1 has returned");
    try_from_outside(&other).await?;
    tokio::join!(client.close(), other.close());
    Ok(())
}
