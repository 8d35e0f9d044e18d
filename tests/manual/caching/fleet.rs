//! Two processes that cache one row, as the guide's `Shop` does, and the means to stop them at a
//! statement.

use std::time::Duration;

use anyhow::Result;
use lockwright::Client;
use sqlx::PgPool;
use sqlx::postgres::PgPoolOptions;
use support::database::{Servers, connect};
use support::failures::Network;
use support::time::with_timeout_after;
use tokio::task::JoinHandle;
use tokio_postgres::Client as Connection;

use super::example::{SCHEMA, Shop};

/// How long a transaction waits for its commit, which is the longest limit in the guide.
const LONGEST_LIMIT: Duration = Duration::from_secs(16);
pub const POOL_SIZE: u32 = 2;

/// Makes each update of the row, and its `COMMIT`, take an advisory lock.
const TRIGGERS: &str = "
    CREATE FUNCTION wait_for_test() RETURNS trigger LANGUAGE plpgsql SET lock_timeout = 0
        AS 'BEGIN PERFORM pg_advisory_xact_lock_shared(TG_ARGV[0]::int); RETURN NULL; END';
    CREATE CONSTRAINT TRIGGER slow_commit AFTER UPDATE ON $table
        INITIALLY DEFERRED FOR EACH ROW EXECUTE FUNCTION wait_for_test(1);
    CREATE TRIGGER slow_update AFTER UPDATE ON $table FOR EACH ROW EXECUTE FUNCTION wait_for_test(2)";
pub const AT_COMMIT: &str = "SELECT pg_advisory_xact_lock(1)";
pub const AFTER_UPDATE: &str = "SELECT pg_advisory_xact_lock(2)";
pub const AT_SELECT: &str = "LOCK TABLE example_price";

/// A page's code for a cached number, which starts at 100.
pub trait CachedRow: Clone + Send + 'static {
    const SCHEMA: &str;
    /// Returns the number as an `INT`.
    const SELECT: &str;
    const TABLE: &str;
    /// The table that a write changes last.
    const LAST_TABLE: &str = Self::TABLE;
    /// The name of the key's lock.
    const LOCK: &str;
    /// Whether the cache has `read_through_after`, so that a lookup does not wait for a writer.
    const READS_THROUGH: bool = false;

    fn create(client: &Client, pool: PgPool) -> Self;
    fn read(self) -> impl Future<Output = Result<i32>> + Send;
    fn add_20(self) -> impl Future<Output = Result<()>> + Send;
}

impl CachedRow for Shop {
    const SCHEMA: &str = SCHEMA;
    const SELECT: &str = "SELECT cents FROM example_price WHERE id = 1";
    const TABLE: &str = "example_price";
    const LAST_TABLE: &str = "example_price_change";
    const LOCK: &str = "prices:1";

    fn create(client: &Client, pool: PgPool) -> Self {
        Self::new(client, pool)
    }

    async fn read(self) -> Result<i32> {
        Ok(self.price(1).await?.expect("a row"))
    }

    async fn add_20(self) -> Result<()> {
        self.raise_price(1, 20).await
    }
}

pub struct Host<S = Shop> {
    pub shop: S,
    pub client: Client,
    pub pool: PgPool,
}

impl<S: CachedRow> Host<S> {
    pub async fn connect(locks_url: &str, database_url: &str) -> Result<Self> {
        let client = Client::connect(locks_url).await?;
        let pool = PgPoolOptions::new().max_connections(POOL_SIZE).connect(database_url).await?;
        let shop = S::create(&client, pool.clone());
        Ok(Self { shop, client, pool })
    }

    /// Raises the number by 20.
    pub fn write(&self) -> impl Future<Output = Result<()>> + Send + use<S> {
        Box::pin(self.shop.clone().add_20())
    }

    pub async fn price(&self) -> Result<i32> {
        finish("the lookup", self.shop.clone().read()).await
    }
}

pub struct Fleet<S = Shop> {
    /// The process that a failure strikes.
    pub victim: Host<S>,
    pub survivor: Host<S>,
    blocker: Connection,
    /// The victim's way to the database is routed, and after `route_locks` that to Redis as well.
    pub servers: Servers,
}

impl<S: CachedRow> Fleet<S> {
    pub async fn start(mut servers: Servers) -> Result<Self> {
        servers.database.batch_execute(S::SCHEMA).await?;
        servers.database.batch_execute(&TRIGGERS.replace("$table", S::TABLE)).await?;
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

    /// Replaces the victim, and returns a network that carries only its connections to Redis.
    pub async fn route_only_locks(&mut self) -> Result<Network> {
        let mut network = Network::default();
        let locks_url = network.route(&self.servers.redis.url());
        self.victim = Host::connect(&locks_url, &self.servers.database_url).await?;
        Ok(network)
    }

    /// Replaces both hosts with ones whose leases follow a paused clock.
    pub async fn use_memory_for_locks(&mut self) -> Result<()> {
        let locks_url = format!("memory://{}", fastrand::u64(..));
        self.victim = Host::connect(&locks_url, &self.servers.routed_database_url()).await?;
        self.survivor = Host::connect(&locks_url, &self.servers.database_url).await?;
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
        let select = &format!("{} FOR SHARE", S::SELECT);
        Ok(finish(
            "the transaction to end",
            self.servers.database.query_one(select, &[]),
        )
        .await?
        .get(0))
    }

    /// Looks the price up with the remedy for an outage or a dead writer.
    pub async fn read_through(&self) -> Result<i32> {
        let (name, key) = S::LOCK.split_once(':').expect("a cache's name");
        let prices = self.survivor.client.cache(name, 1);
        let prices = prices.read_through_after(Duration::from_millis(100));
        let load =
            async { anyhow::Ok(self.servers.database.query_one(S::SELECT, &[]).await?.get(0)) };
        Ok(*finish("the lookup", prices.get(key, load)).await?)
    }
}

/// Awaits something that may first have to reach one of the guide's timeouts.
pub fn finish<T>(what: &str, future: impl Future<Output = T>) -> impl Future<Output = T> {
    // Boxed, because a debug build's copies of nested futures would overflow the stack.
    with_timeout_after(what, LONGEST_LIMIT, Box::pin(future))
}
