// A write under a guard that is already acquired. Included by `rolling_upgrade.rs`, which defines
// `first_build` and `second_build`.

use anyhow::{Result, ensure};
use support::time::with_timeout;

pub async fn run(url: &str, namespace: &str) -> Result<()> {
    let first = first_build::Client::connect(url).namespace(namespace).await?;
    let second = second_build::Client::connect(url).namespace(namespace).await?;
    let guard = first.fair_lock("a").await?;
    let waiter = tokio::spawn(second.fair_lock("a").lock());
    wait_for_waiters!(first, "a", 1).await;
    let earlier = guard.call_to_completion(async |held| anyhow::Ok(held.token())).await?;

    let guard = with_timeout("the handoff", waiter).await??;
    let later = guard.call_to_completion(async |held| anyhow::Ok(held.token())).await?;
    ensure!(later > earlier, "token {later} follows {earlier}");
    ensure!(first.lock("a").try_lock().await?.is_some());
    Ok(())
}
