// The release does not take a receipt of the current build for a lock. Included by
// `rolling_upgrade.rs`.

use anyhow::{Result, ensure};
use support::time::with_timeout;

pub async fn run(url: &str) -> Result<()> {
    let current = lockwright::Client::connect(url).await?;
    let old = released::Client::connect(url).await?;
    let write = current.lock("a").call_to_completion(async |held| anyhow::Ok(held.token()));
    let token = write.await?;
    current.close().await;

    ensure!(old.inspect("*").await?.is_empty(), "a receipt is listed");
    ensure!(!old.lock("a").is_locked().await?);
    let guard = with_timeout("the lock", old.lock("a").lock()).await?;
    ensure!(guard.token() > token, "the token fell");
    ensure!(old.inspect("*").await?.len() == 1);
    Ok(guard.unlock().await?)
}
