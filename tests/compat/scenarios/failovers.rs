// The first build writes on a deposed primary, while the second caches on the new one. Included by
// `rolling_upgrade.rs`, which defines `first_build` and `second_build`.

use support::failover::{Failover, Route};
use support::time::eventually;

pub async fn run(route: Route) -> anyhow::Result<()> {
    let mut servers = Failover::start(route).await;
    let writer = first_build::Client::connect(servers.url()).await?;
    let keys = Vec::from_iter((0..20).map(|key| key.to_string()));
    let write_all = async |name| {
        for key in &keys {
            writer.cache::<u32>(name, 1).write(key).await?.unlock().await?;
        }
        anyhow::Ok(())
    };
    write_all("rows").await?;

    let reader = second_build::Client::connect(servers.promote().await).await?;
    reader.lock_all(["a", "b", "c"]).is_locked().await?; // waits for every shard
    let values = reader.cache("rows", keys.len());
    for key in &keys {
        values.get(key, async { anyhow::Ok(1) }).await?;
    }
    write_all("rows").await?;
    assert!(values.entry_count() > 0, "no write was lost");

    servers.finish();
    write_all("other").await?;
    eventually("the invalidations", || values.entry_count() == 0).await;
    Ok(())
}

#[tokio::test]
async fn sentinel() -> anyhow::Result<()> {
    run(Route::Sentinel).await
}

#[tokio::test]
async fn cluster() -> anyhow::Result<()> {
    run(Route::Cluster { shards: 2 }).await
}
