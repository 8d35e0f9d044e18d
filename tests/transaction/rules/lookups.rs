//! No lookup within the work stores what the transaction may roll back.

use std::future::ready;
use std::time::Duration;

use anyhow::{Result, bail};
use futures_util::FutureExt;
use support::time::with_timeout;

use crate::fixture::{VERSION, World, version};
use crate::library::{Tx, execute, query};

/// Sets every account's version to 7, runs `lookups`, and rolls back.
async fn in_failing_work(world: &World, lookups: impl AsyncFnOnce(&mut Tx<'_>) -> Result<()>) {
    let write = world
        .a
        .cache
        .write(&0)
        .transaction(&world.a.fenced(), async |tx| -> Result<()> {
            execute(tx, "UPDATE account SET version = 7").await?;
            lookups(tx).await?;
            bail!("rolled back")
        });
    assert_eq!(
        with_timeout("the work", write).await.unwrap_err().to_string(),
        "rolled back"
    );
}

#[tokio::test]
#[ignore = "needs PostgreSQL and Redis"]
async fn miss_stores_nothing() -> Result<()> {
    let world = World::new().await?;
    let (cache, single) = (
        &world.a.cache,
        world.a.client.rw_lock("single").cached::<i64>(),
    );
    in_failing_work(&world, async |tx| {
        for id in [0, 1] {
            assert_eq!(*cache.get(&id, query(tx, VERSION, &[id])).await?, 7);
        }
        assert_eq!(*single.get(query(tx, VERSION, &[1])).await?, 7);
        let inner = async { Ok(*cache.get(&3, query(tx, VERSION, &[3])).await?) };
        assert_eq!(*cache.get::<anyhow::Error>(&2, inner).await?, 7);

        // These futures cannot borrow, but the functions that create them can.
        let seen = query(tx, VERSION, &[4]).await?;
        assert_eq!(*cache.get_with(&4, || ready(anyhow::Ok(seen))).await?, 7);
        assert_eq!(*single.get_with(|| ready(anyhow::Ok(seen))).await?, 7);
        let mut loads = 0;
        let load = |ids: Vec<i64>| {
            loads += 1;
            ready(anyhow::Ok(Vec::from_iter(
                ids.into_iter().map(|id| (id, seen)),
            )))
        };
        assert_eq!(cache.get_many_with([0, 5, 6], load).await?.len(), 3);
        assert_eq!(loads, 1);
        Ok(())
    })
    .await;
    assert_eq!(cache.entry_count(), 0);
    assert_eq!(*single.get(version(&world.admin, 1)).await?, 0);
    Ok(())
}

#[tokio::test]
#[ignore = "needs PostgreSQL and Redis"]
async fn hit_is_served_and_starts_no_refresh() -> Result<()> {
    let world = World::new().await?;
    let cache = world.a.cache.clone().refresh_after(Duration::ZERO);
    assert_eq!(world.a.cached(1).await?, 0);
    in_failing_work(&world, async |_| {
        let load = || -> std::future::Ready<Result<i64>> { panic!("a load has started") };
        let mut has_loaded = false;
        let recorded = || {
            has_loaded = true;
            load()
        };
        assert_eq!(*cache.get_with(&1, recorded).await?, 0);
        let recorded = |_| {
            has_loaded = true;
            ready(anyhow::Ok([(1, 7)]))
        };
        assert_eq!(*cache.get_many_with([1], recorded).await?[&1], 0);
        assert!(!has_loaded);
        Ok(())
    })
    .await;
    Ok(())
}

/// That writer could be waiting for the transaction's rows.
#[tokio::test]
#[ignore = "needs PostgreSQL and Redis"]
async fn miss_does_not_wait_for_a_writer() -> Result<()> {
    let world = World::new().await?;
    let _writer = world.b.cache.write(&1).await?;
    in_failing_work(&world, async |_| {
        assert_eq!(world.a.cached(1).await?, 0);
        let load = |_| ready(anyhow::Ok([(1, 0), (2, 0)]));
        assert_eq!(world.a.cache.get_many_with([1, 2], load).await?.len(), 2);
        Ok(())
    })
    .await;
    Ok(())
}

/// Nothing is cached, so a loop around `changed` would otherwise never yield.
#[tokio::test]
#[ignore = "needs PostgreSQL and Redis"]
async fn changed_pauses() -> Result<()> {
    let world = World::new().await?;
    let single = world.a.client.rw_lock("single").cached::<i64>();
    in_failing_work(&world, async |tx| {
        let seen = single.get(query(tx, VERSION, &[1])).await?;
        assert!(single.changed(&seen).now_or_never().is_none());
        Ok(())
    })
    .await;
    Ok(())
}
