//! The ported service under faults, and the mistakes that its guide warns of.

use std::collections::HashMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use anyhow::{Ok, Result};
use futures_util::future::BoxFuture;
use lockwright::{Client, LockError, TupleKey};
use tokio::time::{sleep, timeout};

use super::Stock;

const SECOND: Duration = Duration::from_secs(1);
const SHOP: &str = "shop";

type Key = TupleKey<(String, u64)>;

#[derive(Clone, Default)]
pub struct Database {
    rows: Arc<Mutex<HashMap<Key, i64>>>,
    /// Runs at the start of the next update.
    fault: Arc<Mutex<Option<BoxFuture<'static, Result<()>>>>>,
}

impl Database {
    pub async fn select(&self, shop: &str, item: u64) -> Result<i64> {
        Ok(*self.rows.lock().unwrap().entry(key(shop, item)).or_default())
    }

    /// Commits after a second, even if its caller has left.
    pub async fn add(&self, shop: &str, item: u64, amount: i64) -> Result<()> {
        let fault = self.fault.lock().unwrap().take();
        if let Some(fault) = fault {
            fault.await?;
        }
        let (rows, key) = (self.rows.clone(), key(shop, item));
        let commit = tokio::spawn(async move {
            sleep(SECOND).await;
            *rows.lock().unwrap().entry(key).or_default() += amount;
        });
        Ok(commit.await?)
    }
}

fn key(shop: &str, item: u64) -> Key {
    TupleKey((shop.to_owned(), item))
}

struct Host {
    client: Client,
    stock: Stock,
}

impl Host {
    /// Returns two hosts that have cached item 1.
    async fn pair() -> Result<[Self; 2]> {
        let url = format!("memory://{}", fastrand::u64(..));
        let database = Database::default();
        let start = async || {
            let client = Client::connect(&url).await?;
            let stock = Stock::new(&client, database.clone());
            assert_eq!(stock.count(SHOP.into(), 1).await?, 0);
            Ok(Self { client, stock })
        };
        Ok([start().await?, start().await?])
    }

    /// Runs in a task, as a handler would.
    async fn count(&self) -> Result<i64> {
        let stock = self.stock.clone();
        tokio::spawn(async move { stock.count(SHOP.into(), 1).await }).await?
    }

    fn add(&self) -> impl Future<Output = Result<()>> + Send {
        self.stock.add(SHOP.into(), 1, 1)
    }
}

#[tokio::test(start_paused = true)]
async fn concurrent_and_dropped_writes_reach_the_other_host() -> Result<()> {
    let [one, other] = Host::pair().await?;
    tokio::try_join!(one.add(), other.add())?;
    assert_eq!((one.count().await?, other.count().await?), (2, 2));
    assert!(timeout(SECOND / 2, one.add()).await.is_err());
    assert_eq!(other.count().await?, 3);
    Ok(())
}

#[cfg(feature = "guides")]
#[test]
fn other_host_reads_and_writes_after_every_failure() {
    use support::failures::{Failure, run_each};

    run_each(&Failure::ALL, async |failure| {
        tokio::time::pause();
        let [one, other] = Host::pair().await?;
        let faults = one.client.faults()?;
        let fault = async move {
            match failure {
                Failure::HostIsKilled | Failure::HostGoesSilent => {
                    faults.start_outage();
                    std::future::pending().await
                }
                Failure::RedisRestarts => assert!(faults.lose_lock("stock:shop:1")),
                Failure::DatabaseRefuses => anyhow::bail!("the update was refused"),
                Failure::CallerHangsUp => {}
                Failure::WorkFails
                | Failure::WorkPanics
                | Failure::WorkHangs
                | Failure::WorkOutlastsLimit => failure.strike_work(super::QUERY_LIMIT).await?,
            }
            Ok(())
        };
        *one.stock.database.fault.lock().unwrap() = Some(Box::pin(fault));
        let stock = one.stock.clone();
        let caller = tokio::spawn(async move { stock.add(SHOP.into(), 1, 1).await });
        if failure == Failure::CallerHangsUp {
            sleep(SECOND / 2).await;
            caller.abort();
        }
        assert!(!timeout(60 * SECOND, caller).await?.is_ok_and(|added| added.is_ok()));

        let commits = matches!(failure, Failure::CallerHangsUp | Failure::RedisRestarts);
        assert_eq!(other.count().await?, i64::from(commits));
        timeout(60 * SECOND, other.add()).await??;
        assert_eq!(other.count().await?, i64::from(commits) + 1);
        Ok(())
    });
}

#[tokio::test(start_paused = true)]
async fn outage_fails_writes_but_not_reads() -> Result<()> {
    let [one, other] = Host::pair().await?;
    let plain = one.client.cache("plain", 1);
    plain.get("a", async { Ok(()) }).await?;
    one.client.faults()?.start_outage();
    let error = one.add().await.unwrap_err().downcast()?;
    assert!(matches!(error, LockError::Unavailable(_)));
    assert_eq!(one.count().await?, 0);
    assert!(plain.get("a", async { Ok(()) }).await.is_err());
    one.client.faults()?.end_outage();
    other.add().await?;
    assert_eq!(one.count().await?, 1);
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn lost_lock_loses_no_update() -> Result<()> {
    let [one, other] = Host::pair().await?;
    let (first, second) = tokio::join!(one.add(), async {
        sleep(SECOND / 2).await;
        assert!(one.client.faults()?.lose_lock("stock:shop:1"));
        other.add().await
    });
    second?;
    assert!(matches!(
        first.unwrap_err().downcast()?,
        LockError::Interrupted { .. }
    ));
    assert_eq!(other.count().await?, 2);
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn invalidate_and_clear_reach_only_one_host() -> Result<()> {
    let [one, other] = Host::pair().await?;
    let Stock { counts, database } = &one.stock;
    database.add(SHOP, 1, 1).await?;
    counts.invalidate(&key(SHOP, 1));
    counts.clear();
    assert_eq!((one.count().await?, other.count().await?), (1, 0));
    counts.invalidate_everywhere(&key(SHOP, 1)).await?;
    assert_eq!(other.count().await?, 1);
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn value_from_before_the_lookup_stays_stale() -> Result<()> {
    let [one, other] = Host::pair().await?;
    let earlier = one.stock.database.select(SHOP, 1).await?;
    other.add().await?;
    one.stock.counts.get(&key(SHOP, 1), async { Ok(earlier) }).await?;
    assert_eq!((one.count().await?, other.count().await?), (0, 1));
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn unchecked_guard_continues_beside_the_holder() -> Result<()> {
    let [one, other] = Host::pair().await?;
    let holder = one.client.lock("a").await?;
    let _guard = other.client.lock("a").timeout(SECOND).lock().await;
    assert!(holder.is_held());
    Ok(())
}
