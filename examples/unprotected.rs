//! Failing open: warms a cache without the lock if the backend is unavailable.
//!
//! Do this only if the lock merely avoids duplicate work, and concurrent runs are harmless.

use std::time::Duration;

use anyhow::Result;
use lockwright::{Client, ConnectError, LockError};

mod support;

async fn warm_up() -> Result<()> {
    println!("the cache is warm");
    Ok(())
}

async fn warm_up_once(client: &Client) -> Result<()> {
    match client.lock("warm-up").fail_fast().try_lock().await {
        Ok(Some(guard)) => guard.call(|_| warm_up()).await?,
        Ok(None) => println!("another process is warming the cache"),
        Err(LockError::Unavailable(cause)) => {
            eprintln!("continuing without a lock: {cause}");
            warm_up().await?;
        }
        Err(error) => return Err(error.into()), // do not mask configuration errors
    }
    Ok(())
}

#[tokio::main]
async fn main() -> Result<()> {
    warm_up_once(&Client::connect(support::url()).await?).await?;

    // Simulate an outage with a socket that never replies.
    let unresponsive = std::net::TcpListener::bind("127.0.0.1:0")?;
    let connected = Client::connect(format!("redis://{}", unresponsive.local_addr()?))
        .unavailable_after(Duration::from_secs(1))
        .await;
    if let Err(ConnectError::Unavailable(cause)) = connected {
        println!("continuing without a lock: {cause}");
        warm_up().await?;
    }
    Ok(())
}
