// Both builds write through `transaction`, under one lock and behind one fence table. Included by
// `rolling_upgrade.rs`, which defines `first_build` and `second_build`.

use std::future::ready;
use std::time::Duration;

use anyhow::{Context, Result};
use futures_util::future::try_join;
use sqlx::{Executor, PgConnection, PgPool, query, query_scalar};
use support::time::with_timeout;
use tokio::sync::oneshot;
use tokio::time::sleep;

use crate::fence_table::{NAMES, create_database, rows};

const HOUR: Duration = Duration::from_secs(3600);
const ROUNDS: usize = 10;

struct Hosts {
    first: first_build::Client,
    first_pool: first_build::sql::FencedPool<PgPool>,
    second: second_build::Client,
    second_pool: second_build::sql::FencedPool<PgPool>,
    database: PgPool,
}

pub async fn run(url: &str, namespace: &str) -> Result<()> {
    let database = create_database().await?;
    database
        .execute("CREATE TABLE entry (position BIGINT PRIMARY KEY, token BIGINT NOT NULL)")
        .await?;
    let hosts = Hosts {
        first: first_build::Client::connect(url).namespace(namespace).await?,
        first_pool: first_build::sql::FencedPool::new(database.clone()).time_limit(HOUR),
        second: second_build::Client::connect(url).namespace(namespace).await?,
        second_pool: second_build::sql::FencedPool::new(database.clone()).time_limit(HOUR),
        database,
    };
    hosts.contending_writes_store_rising_tokens().await?;
    hosts.next_holder_waits_at_the_fence().await?;
    hosts.earlier_token_is_rejected(url).await?;
    hosts.deferred_invalidation_reaches_the_other_build().await?;
    hosts.database.close().await;
    Ok(())
}

/// Records the fence's token after the last entry. Two overlapping writes would take one position.
async fn append(tx: &mut PgConnection) -> Result<i64> {
    let count: i64 = query_scalar("SELECT count(*) FROM entry").fetch_one(&mut *tx).await?;
    let insert = "INSERT INTO entry SELECT $1, token FROM lockwright_fence WHERE name = $2";
    query(insert).bind(count).bind(NAMES[0]).execute(tx).await?;
    Ok(count)
}

impl Hosts {
    async fn tokens(&self) -> Result<Vec<i64>> {
        let select = query_scalar("SELECT token FROM entry ORDER BY position");
        Ok(select.fetch_all(&self.database).await?)
    }

    async fn contending_writes_store_rising_tokens(&self) -> Result<()> {
        let (first, second) = (self.first.lock_all(NAMES), self.second.lock_all(NAMES));
        for _ in 0..ROUNDS {
            let writes = try_join(
                first.transaction(&self.first_pool, async |tx| append(tx).await),
                second.transaction(&self.second_pool, async |tx| append(tx).await),
            );
            with_timeout("both writes", writes).await?;
        }
        let tokens = self.tokens().await?;
        assert_eq!(tokens.len(), 2 * ROUNDS);
        assert!(tokens.is_sorted_by(|a, b| a < b), "{tokens:?}");
        let names = Vec::from_iter(rows(&self.database).await?.into_iter().map(|(name, _)| name));
        assert_eq!(names, NAMES);
        Ok(())
    }

    async fn next_holder_waits_at_the_fence(&self) -> Result<()> {
        let ((start, started), (finish, finished)) = (oneshot::channel(), oneshot::channel());
        let first = self.first.lock(NAMES[0]).transaction(&self.first_pool, async |tx| {
            let position = append(tx).await?;
            let _ = start.send(());
            finished.await?;
            anyhow::Ok(position)
        });
        let second = async {
            started.await?;
            let seen = self.second.inspect(NAMES[0]).await?.pop().context("the lock")?;
            self.second.force_release(&seen).await?;
            let lock = self.second.lock(NAMES[0]);
            lock.transaction(&self.second_pool, async |tx| append(tx).await).await
        };
        let overlap = async {
            let at_fence = "SELECT FROM pg_stat_activity WHERE datname = current_database()
                AND wait_event_type = 'Lock' AND query LIKE '%lockwright_fence%'";
            while self.database.fetch_optional(at_fence).await?.is_none() {
                sleep(Duration::from_millis(10)).await;
            }
            let _ = finish.send(());
            Ok(())
        };
        let writes = async { tokio::try_join!(first, second, overlap) };
        let (first, second, ()) = with_timeout("the overlapping writes", writes).await?;
        assert_eq!(second, first + 1);
        let tokens = self.tokens().await?;
        assert!(tokens.is_sorted_by(|a, b| a < b), "{tokens:?}");
        Ok(())
    }

    /// A holder in another namespace stands for one that has lost its lock, and does not know it yet.
    async fn earlier_token_is_rejected(&self, url: &str) -> Result<()> {
        let paused = first_build::Client::connect(url).namespace("paused").await?;
        let stale = paused.lock("stock").await?;
        let later = self.second.lock("stock").await?;
        assert!(later.token() > stale.token(), "the token fell");
        later.transaction(&self.second_pool, async |_| anyhow::Ok(())).await?;

        let before = self.tokens().await?;
        let rejected = stale.transaction(&self.first_pool, async |tx| append(tx).await).await;
        let error: first_build::LockError = rejected.unwrap_err().downcast()?;
        let is_rolled_back = matches!(error, first_build::LockError::RolledBack { .. });
        assert!(is_rolled_back && !error.is_retryable(), "{error}");
        assert_eq!(self.tokens().await?, before);
        paused.close().await;
        Ok(())
    }

    async fn deferred_invalidation_reaches_the_other_build(&self) -> Result<()> {
        let reader = self.first.cache::<u8>("users", 8);
        let writer = self.second.cache::<u8>("users", 8);
        reader.get("7", ready(anyhow::Ok(1))).await?;
        let write = self.second.fair_lock("jobs").transaction(&self.second_pool, async |_| {
            anyhow::Ok(writer.invalidate_everywhere("7").await?)
        });
        with_timeout("the write", write).await?;
        let value = reader.get("7", ready(anyhow::Ok(2))).await?;
        assert_eq!(*value, 2, "the value is stale");
        Ok(())
    }
}
