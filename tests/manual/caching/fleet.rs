//! Two processes that run the guide's `Shop`, and the means to stop them at a statement.

use std::time::Duration;

use anyhow::Result;
use lockwright::Client;
use support::database::{connect, create_database, until_blocked};
use support::failures::Network;
use support::server::Server;
use support::service::Service;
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
    /// The victim's way to the database, and after `route_locks` to Redis as well.
    pub network: Network,
    pub control: Connection,
    blocker: Connection,
    pub database_url: String,
    pub redis: Server,
}

impl Fleet {
    pub async fn start(postgres: &Service) -> Result<Self> {
        let (redis, mut network) = (Server::start(), Network::default());
        let database_url = create_database(postgres).await?;
        let control = connect(&database_url).await?;
        control.batch_execute(&format!("{SCHEMA}; {COMMIT_TRIGGER}")).await?;
        Ok(Self {
            victim: Host::connect(&redis.url(), &network.route(&database_url)).await?,
            survivor: Host::connect(&redis.url(), &database_url).await?,
            network,
            control,
            blocker: connect(&database_url).await?,
            database_url,
            redis,
        })
    }

    /// Replaces the victim with one that reaches both servers through `network`.
    pub async fn route_locks(&mut self, url_options: &str) -> Result<()> {
        let locks_url = self.network.route(&self.redis.url()) + url_options;
        self.victim = Host::connect(&locks_url, &self.network.route(&self.database_url)).await?;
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
        until_blocked(&self.control, 1).await?;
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
            self.control.query_one(select, &[]),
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
            anyhow::Ok(self.control.query_one(select, &[]).await?.get(0))
        };
        Ok(*finish("the lookup", prices.get("1", load)).await?)
    }
}

/// Awaits something that may first have to reach one of the guide's timeouts.
pub fn finish<T>(what: &str, future: impl Future<Output = T>) -> impl Future<Output = T> {
    // Boxed, because a debug build's copies of nested futures would overflow the stack.
    with_timeout_after(what, LONGEST_LIMIT, Box::pin(future))
}
