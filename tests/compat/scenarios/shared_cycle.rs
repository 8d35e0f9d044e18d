// A waiting call passes on the probes of the other build. Included by `rolling_upgrade.rs`.

use std::time::Duration;

use anyhow::{Result, bail};
use support::logs;
use support::time::within;
use tokio::sync::Barrier;
use tokio::time::sleep;

/// A cycle through both builds is found only if each understands the other's probes.
pub async fn run(url: &str) -> Result<()> {
    let _collecting = logs::collect();
    let old = released::Client::connect(url).await?;
    let new = lockwright::Client::connect(url).await?;
    let both_hold = Barrier::new(2);
    let forwards = old.lock("x").call(async |_| {
        both_hold.wait().await;
        old.lock("y").call(async |_| anyhow::Ok(())).await
    });
    let backwards = new.lock("y").call(async |_| {
        both_hold.wait().await;
        new.lock("x").call(async |_| anyhow::Ok(())).await
    });
    let warning = async {
        while !logs::thread_lines().iter().any(|line| line.contains("possible deadlock")) {
            sleep(Duration::from_millis(100)).await;
        }
    };
    tokio::select! {
        () = within(Duration::from_secs(120), warning) => Ok(()),
        cycle = async { tokio::try_join!(forwards, backwards) } => bail!("the cycle has ended: {cycle:?}"),
    }
}
