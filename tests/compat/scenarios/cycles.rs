// The probes of waiting calls report a real cycle, and none among the other build's siblings.
// Included by `rolling_upgrade.rs`.

use std::time::Duration;

use anyhow::{Result, bail};
use support::logs;
use support::time::within;
use tokio::sync::Barrier;
use tokio::time::sleep;

fn warnings() -> Vec<String> {
    let mut lines = logs::thread_lines();
    lines.retain(|line| line.contains("possible deadlock"));
    lines
}

/// The released client would pass a lookup's probe from `b` through `a` to `c`, although the holder
/// of `b` waits only for a slow sibling. That sibling works until a real cycle has been logged twice.
pub async fn run(url: &str) -> Result<()> {
    let _collecting = logs::collect();
    let old = released::Client::connect(url).namespace("cycles").await?;
    let new = lockwright::Client::connect(url).namespace("cycles").await?;
    let (all_hold, both_hold) = (Barrier::new(4), Barrier::new(2));

    let slow_sibling = old.lock("a").call(async |_| {
        all_hold.wait().await;
        while warnings().iter().filter(|it| it.contains(r#"lock="x""#)).count() < 2 {
            sleep(Duration::from_millis(100)).await;
        }
        let names = old.inspect("*").await?.into_iter().map(|lock| lock.name);
        assert_eq!(Vec::from_iter(names), ["a", "b", "c", "x", "y"]);
        anyhow::Ok(())
    });
    let waiting_sibling = old.lock("b").call(async |_| {
        all_hold.wait().await;
        old.lock("a").call(async |_| anyhow::Ok(())).await
    });
    let third_sibling = async {
        all_hold.wait().await;
        old.lock("c").call(async |_| anyhow::Ok(())).await
    };
    let siblings = async |_| tokio::try_join!(slow_sibling, waiting_sibling, third_sibling);
    let outsider = new.lock("c").call(async |_| {
        all_hold.wait().await;
        new.lock("b").call(async |_| anyhow::Ok(())).await
    });
    let nest = |outer, inner| {
        let (inner, both_hold) = (new.lock(inner), &both_hold);
        new.lock(outer).call(async move |_| {
            both_hold.wait().await;
            inner.call(async |_| anyhow::Ok(())).await
        })
    };

    let program = async {
        tokio::select! {
            healthy = async { tokio::try_join!(old.lock("a").call(siblings), outsider) } => healthy,
            cycle = async { tokio::try_join!(nest("x", "y"), nest("y", "x")) } => {
                bail!("the cycle has ended: {cycle:?}")
            }
        }
    };
    within(Duration::from_secs(120), program).await?;
    let is_real = |line: &String| line.contains(r#"lock="x""#) || line.contains(r#"lock="y""#);
    assert!(warnings().iter().all(is_real), "{:?}", warnings());
    Ok(())
}
