//! The ported service on Redis and PostgreSQL, and the mistakes that its guide warns of.

use lockwright::LockError;
use support::database::{Servers, until};
use support::time::with_timeout;
use tokio::time::sleep;

use super::*;
use crate::caching::fleet::{AFTER_UPDATE, AT_COMMIT, CachedRow, Fleet, finish};
use crate::caching::writes::check_every_failure;

const SHOP: &str = "shop";
const SECOND: Duration = Duration::from_secs(1);

impl CachedRow for Stock {
    const SCHEMA: &str = "
        CREATE TABLE lockwright_fence (name TEXT PRIMARY KEY, token BIGINT NOT NULL);
        CREATE TABLE stock AS SELECT 'shop' AS shop, 1::bigint AS item, 100::bigint AS count";
    const TABLE: &str = "stock";
    const SELECT: &str = "SELECT count::int FROM stock";
    const LOCK: &str = "stock:shop:1";
    const READS_THROUGH: bool = true;

    fn create(client: &Client, pool: PgPool) -> Self {
        Self::new(client, pool)
    }

    async fn read(self) -> Result<i32> {
        Ok(self.count(SHOP.into(), 1).await?.try_into()?)
    }

    async fn add_20(self) -> Result<()> {
        self.add(SHOP.into(), 1, 20).await
    }
}

fn key() -> TupleKey<(String, i64)> {
    TupleKey((SHOP.to_owned(), 1))
}

/// Returns two hosts that have read the count.
async fn start() -> Result<Fleet<Stock>> {
    let fleet = Fleet::start(Servers::start().await?).await?;
    assert_eq!(counts(&fleet).await?, [100, 100]);
    Ok(fleet)
}

async fn counts(fleet: &Fleet<Stock>) -> Result<[i32; 2]> {
    Ok([fleet.victim.price().await?, fleet.survivor.price().await?])
}

#[test]
#[ignore = "needs PostgreSQL and Redis"]
fn other_host_reads_and_writes_after_every_failure() {
    check_every_failure::<Stock>();
}

#[tokio::test]
#[ignore = "needs PostgreSQL and Redis"]
async fn concurrent_writes_reach_the_other_host() -> Result<()> {
    let fleet = start().await?;
    tokio::try_join!(fleet.victim.write(), fleet.survivor.write())?;
    assert_eq!(counts(&fleet).await?, [140, 140]);
    Ok(())
}

/// The wait for a connection makes the write's limit end before its statement's. A lone `UPDATE`
/// would then commit without the lock, and leave the count stale.
#[tokio::test]
#[ignore = "needs PostgreSQL and Redis"]
async fn update_that_is_blocked_when_its_write_ends_never_commits() -> Result<()> {
    let fleet = start().await?;
    let (pool, mut connections) = (&fleet.victim.pool, Vec::new());
    for _ in 0..pool.options().get_max_connections() {
        connections.push(pool.acquire().await?);
    }
    let write = fleet.victim.write();
    let late_write = async {
        let free_the_pool = async move {
            sleep(4 * SECOND).await;
            drop(connections);
        };
        tokio::join!(write, free_the_pool).0
    };
    let caller = fleet.block(AFTER_UPDATE, late_write).await?;
    assert!(finish("the write", caller).await?.is_err());
    assert_eq!(fleet.survivor.price().await?, 100);
    fleet.unblock().await?;
    assert_eq!(fleet.stored_price().await?, 100);
    Ok(())
}

#[tokio::test]
#[ignore = "needs PostgreSQL and Redis"]
async fn outage_fails_writes_but_not_reads() -> Result<()> {
    let mut fleet = start().await?;
    let network = fleet.route_only_locks().await?;
    let plain = fleet.victim.client.cache("plain", 1);
    let look_up = || plain.get("a", async { anyhow::Ok(()) });
    look_up().await?;
    network.kill();
    let fails = async || Ok(look_up().await.is_err());
    let (write, lookups) = tokio::join!(
        finish("the write", fleet.victim.write()),
        until("a lookup to fail", fails)
    );
    lookups?;
    assert!(matches!(
        write.unwrap_err().downcast()?,
        LockError::Unavailable(_)
    ));
    assert_eq!(fleet.victim.price().await?, 100);

    network.heal();
    fleet.survivor.write().await?;
    assert_eq!(fleet.victim.price().await?, 120);
    Ok(())
}

#[tokio::test]
#[ignore = "needs PostgreSQL and Redis"]
async fn outage_rolls_back_a_write_that_invalidates() -> Result<()> {
    let mut fleet = start().await?;
    let network = fleet.route_only_locks().await?;
    let Stock { counts, pool } = &fleet.victim.shop;
    let write = fleet.victim.client.lock("import").transaction(pool, async |tx| {
        query(ADD).bind(SHOP).bind(1).bind(20).execute(&mut **tx).await?;
        network.kill();
        anyhow::Ok(counts.invalidate_everywhere(&key()).await?)
    });
    let error = finish("the write", write).await.unwrap_err().downcast()?;
    assert!(matches!(error, LockError::Unavailable(_)), "{error}");
    assert_eq!(fleet.stored_price().await?, 100);
    Ok(())
}

#[tokio::test]
#[ignore = "needs PostgreSQL and Redis"]
async fn lost_lock_loses_no_update() -> Result<()> {
    let fleet = start().await?;
    let first = fleet.block(AT_COMMIT, fleet.victim.write()).await?;
    let observer = &fleet.survivor.client;
    observer.force_release(&observer.inspect(Stock::LOCK).await?[0]).await?;
    let overlap = async {
        fleet.servers.until_blocked(2).await?;
        fleet.unblock().await
    };
    tokio::try_join!(fleet.survivor.write(), overlap)?;
    with_timeout("the first write", first).await??;
    assert_eq!(counts(&fleet).await?, [140, 140]);
    Ok(())
}

/// The locks are in memory, so that a slow machine cannot make a lookup read through.
async fn start_in_memory() -> Result<Fleet<Stock>> {
    let mut fleet = Fleet::start(Servers::start().await?).await?;
    fleet.use_memory_for_locks().await?;
    assert_eq!(counts(&fleet).await?, [100, 100]);
    Ok(fleet)
}

#[tokio::test]
#[ignore = "needs PostgreSQL and Redis"]
async fn local_invalidations_reach_only_one_host() -> Result<()> {
    let fleet = start_in_memory().await?;
    let cache = &fleet.victim.shop.counts;
    fleet.servers.database.batch_execute("UPDATE stock SET count = 120").await?;
    cache.invalidate_locally(&key());
    cache.clear_locally();
    assert_eq!(counts(&fleet).await?, [120, 100]);
    cache.invalidate_everywhere(&key()).await?;
    assert_eq!(counts(&fleet).await?, [120, 120]);
    Ok(())
}

#[tokio::test]
#[ignore = "needs PostgreSQL and Redis"]
async fn value_from_before_the_lookup_stays_stale() -> Result<()> {
    let fleet = start_in_memory().await?;
    let earlier = fleet.stored_price().await?.into();
    fleet.survivor.write().await?;
    fleet.victim.shop.counts.get(&key(), async { anyhow::Ok(earlier) }).await?;
    assert_eq!(counts(&fleet).await?, [100, 120]);
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn unchecked_guard_continues_beside_the_holder() -> Result<()> {
    let url = format!("memory://{}", fastrand::u64(..));
    let (one, other) = (Client::connect(&url).await?, Client::connect(&url).await?);
    let holder = one.lock("a").await?;
    let _guard = other.lock("a").timeout(SECOND).lock().await;
    assert!(holder.is_held());
    Ok(())
}
