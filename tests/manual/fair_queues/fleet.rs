//! Hosts that run the guide's table of jobs on Redis and PostgreSQL. A test can pause any job while it runs.

use std::ops::RangeInclusive;
use std::sync::OnceLock;

use lockwright::KeyedCache;
use sqlx::{Executor, query};
use support::database::{Servers, create_tables, until};
use support::failures::{Failure, REFUSED_STATEMENT};
use support::time::with_timeout;
use tokio::task::JoinHandle;

use super::*;
use crate::parcel::WORK_LIMIT;

/// No rollback undoes `nextval`, so the sequence also counts the runs that were cut short.
const RECORDS: &str = "
    CREATE SEQUENCE runs;
    CREATE TABLE deployed (run BIGINT NOT NULL, version BIGINT NOT NULL)";

/// The defect of a job that returns `Ok` after a failed statement.
pub const HIDES_REFUSAL: &str = "HidesRefusal";
/// Marks a job that invalidates its version in [`DEPLOYED`], before it waits.
pub const INVALIDATES: &str = "Invalidates";
pub static DEPLOYED: OnceLock<KeyedCache<i64, bool>> = OnceLock::new();

/// Waits for as long as the test holds the advisory lock with the version's number. It then shows
/// the defect that [`Fleet::spoil`] has appended to that number.
pub async fn deploy(tx: &mut PgConnection, version: String) -> Result<()> {
    let (version, defect) = version.split_once(' ').unwrap_or((&version, ""));
    let version: i64 = version.parse()?;
    let record = "INSERT INTO deployed VALUES (nextval('runs'), $1)";
    query(record).bind(version).execute(&mut *tx).await?;
    if defect == INVALIDATES {
        DEPLOYED.get().expect("a cache").invalidate_everywhere(&version).await?;
    }
    let pause =
        format!("SET LOCAL statement_timeout = 0; SELECT pg_advisory_xact_lock_shared({version})");
    tx.execute(&*pause).await?;
    if defect == HIDES_REFUSAL {
        let _ = tx.execute(REFUSED_STATEMENT).await;
    }
    match Failure::ALL.into_iter().find(|failure| format!("{failure:?}") == defect) {
        Some(Failure::DatabaseRefuses) => Ok(tx.execute(REFUSED_STATEMENT).await.map(drop)?),
        Some(failure) => failure.strike_work(WORK_LIMIT).await,
        None => Ok(()),
    }
}

pub struct Host {
    pub stop: CancellationToken,
    pub process: JoinHandle<()>,
}

impl Host {
    pub async fn start(redis_url: &str, postgres_url: &str) -> Result<Self> {
        let (client, stop) = (Client::connect(redis_url).await?, CancellationToken::new());
        let (pool, signal) = (PgPool::connect_lazy(postgres_url)?, stop.clone());
        let process = tokio::spawn(async move {
            let runner = spawn_deploys(&client, pool).expect("a valid runner");
            signal.cancelled().await;
            runner.stop().await;
            client.close().await;
        });
        Ok(Self { stop, process })
    }

    pub async fn stop(self) -> Result<()> {
        self.stop.cancel();
        Ok(with_timeout("the host to stop", self.process).await?)
    }
}

pub struct Fleet {
    pub servers: Servers,
}

impl Fleet {
    pub async fn start(servers: Servers) -> Result<Self> {
        create_tables(&servers.database, &["writing.md", "fair-queues.md"]).await?;
        servers.database.batch_execute(RECORDS).await?;
        Ok(Self { servers })
    }

    pub async fn host(&self) -> Result<Host> {
        Host::start(&self.servers.redis.url(), &self.servers.database_url).await
    }

    pub async fn submit(&self, versions: RangeInclusive<i64>) -> Result<()> {
        for version in versions {
            let insert = "INSERT INTO job (version) VALUES ($1)";
            self.servers.database.execute(insert, &[&version.to_string()]).await?;
        }
        Ok(())
    }

    /// Gives every run of a job this defect: [`HIDES_REFUSAL`], [`INVALIDATES`], or the name of a [`Failure`].
    pub async fn spoil(&self, id: i64, defect: &str) -> Result<()> {
        let append = "UPDATE job SET version = version || ' ' || $2 WHERE id = $1";
        assert_eq!(
            self.servers.database.execute(append, &[&id, &defect]).await?,
            1
        );
        Ok(())
    }

    pub async fn pause(&self, version: i64) -> Result<()> {
        self.servers
            .database
            .execute("SELECT pg_advisory_lock($1)", &[&version])
            .await?;
        Ok(())
    }

    pub async fn resume(&self, version: i64) -> Result<()> {
        self.servers
            .database
            .execute("SELECT pg_advisory_unlock($1)", &[&version])
            .await?;
        Ok(())
    }

    pub async fn until_queued(&self, hosts: usize) -> Result<()> {
        let observer = Client::connect(self.servers.redis.url()).await?;
        let are_queued = async || {
            let locks = observer.inspect("deploys").await?;
            Ok(locks.iter().any(|lock| lock.waiters.len() == hosts))
        };
        until("hosts to queue", are_queued).await
    }

    /// Waits until no job is left, and returns the versions in the order in which they ran.
    pub async fn deployed(&self) -> Result<Vec<i64>> {
        let is_empty =
            async || Ok(self.servers.database.query("SELECT FROM job", &[]).await?.is_empty());
        until("the last job", is_empty).await?;
        let rows = self
            .servers
            .database
            .query("SELECT version FROM deployed ORDER BY run", &[])
            .await?;
        Ok(rows.iter().map(|row| row.get(0)).collect())
    }

    pub async fn runs(&self) -> Result<i64> {
        Ok(self
            .servers
            .database
            .query_one("SELECT last_value FROM runs", &[])
            .await?
            .get(0))
    }
}
