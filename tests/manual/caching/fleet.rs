//! Two processes that run the guide's `Shop`, and the means to stop them at a statement.

use std::time::Duration;

use anyhow::Result;
use lockwright::Client;
use support::database::{Servers, connect};
use support::time::with_timeout_after;
use tokio::task::JoinHandle;
use tokio_postgres::Client as Connection;

use super::example::{Pool, SCHEMA, Shop};

/// The longest timeout in the guide.
const LONGEST_LIMIT: Duration = Duration::from_secs(10);

/// Makes each `COMMIT` of a price take an advisory lock.
const COMMIT_TRIGGER: &str = "
    CREATE FUNCTION wait_for_test() RETURNS trigger LANGUAGE plpgsql
        AS 'BEGIN PERFORM pg_advisory_xact_lock(1); RETURN NULL; END';
    CREATE CONSTRAINT TRIGGER slow_commit AFTER UPDATE ON example_price
        INITIALLY DEFERRED FOR EACH ROW EXECUTE FUNCTION wait_for_test()";
pub const AT_COMMIT: &str = "SELECT pg_advisory_xact_lock(1)";
pub const AFTER_UPDATE: &str = "LOCK TABLE example_price_change";
pub const AT_SELECT: &str = "LOCK TABLE example_price";

pub struct Host {
    pub shop: Shop,
    pub client: Client,
    pub pool: Pool,
}

impl Host {
    pub async fn connect(locks_url: &str, database_url: &str) -> Result<Self> {
        let client = Client::connect(locks_url).await?;
        let pool = Pool::connect(database_url).await?;
        let shop = Shop::new(&client, pool.clone());
        Ok(Self { shop, client, pool })
    }

    /// Raises the first price, which starts at 100, by 20.
    pub fn write(&self) -> impl Future<Output = Result<()>> + use<> {
        let shop = self.shop.clone();
        Box::pin(async move { shop.raise_price(1, 20).await })
    }

    pub async fn price(&self) -> Result<i32> {
        Ok(finish("the lookup", self.shop.price(1)).await?.expect("a row"))
    }
}

pub struct Fleet {
    /// The process that a failure strikes.
    pub victim: Host,
    pub survivor: Host,
    blocker: Connection,
    /// The victim's way to the database is routed, and after `route_locks` that to Redis as well.
    pub servers: Servers,
}

impl Fleet {
    pub async fn start(mut servers: Servers) -> Result<Self> {
        servers.database.batch_execute(&format!("{SCHEMA}; {COMMIT_TRIGGER}")).await?;
        Ok(Self {
            victim: Host::connect(&servers.redis.url(), &servers.routed_database_url()).await?,
            survivor: Host::connect(&servers.redis.url(), &servers.database_url).await?,
            blocker: connect(&servers.database_url).await?,
            servers,
        })
    }

    /// Replaces the victim with one that reaches both servers through the network that can fail.
    pub async fn route_locks(&mut self, url_options: &str) -> Result<()> {
        let locks_url = self.servers.routed_redis_url() + url_options;
        self.victim = Host::connect(&locks_url, &self.servers.routed_database_url()).await?;
        Ok(())
    }

    /// Spawns `call`, and returns once it waits for the database lock that `statement` takes.
    pub async fn block<T: Send + 'static>(
        &self,
        statement: &str,
        call: impl Future<Output = T> + Send + 'static,
    ) -> Result<JoinHandle<T>> {
        self.blocker.batch_execute(&format!("BEGIN; {statement}")).await?;
        let caller = tokio::spawn(call);
        self.servers.until_blocked(1).await?;
        Ok(caller)
    }

    pub async fn unblock(&self) -> Result<()> {
        Ok(self.blocker.batch_execute("ROLLBACK").await?)
    }

    /// Waits for any transaction that has changed the row.
    pub async fn stored_price(&self) -> Result<i32> {
        let select = "SELECT cents FROM example_price WHERE id = 1 FOR SHARE";
        Ok(finish(
            "the transaction to end",
            self.servers.database.query_one(select, &[]),
        )
        .await?
        .get(0))
    }

    /// Looks the price up with the remedy for an outage or a dead writer.
    pub async fn read_through(&self) -> Result<i32> {
        let prices = self
            .survivor
            .client
            .cache("prices", 1)
            .read_through_after(Duration::from_millis(100));
        let load = async {
            let select = "SELECT cents FROM example_price WHERE id = 1";
            anyhow::Ok(self.servers.database.query_one(select, &[]).await?.get(0))
        };
        Ok(*finish("the lookup", prices.get("1", load)).await?)
    }
}

/// Awaits something that may first have to reach one of the guide's timeouts.
pub fn finish<T>(what: &str, future: impl Future<Output = T>) -> impl Future<Output = T> {
    // Boxed, because a debug build's copies of nested futures would overflow the stack.
    with_timeout_after(what, LONGEST_LIMIT, Box::pin(future))
}
