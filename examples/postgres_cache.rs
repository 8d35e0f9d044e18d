//! A cache over PostgreSQL. Each write takes its connection and commits within the key's write lock.
//!
//! It replaces the tables `example_price` and `example_price_change`. The locks are in memory, unless
//! you add `-- --url redis://127.0.0.1`, or the URL of any other backend.
//!
//! ```sh
//! DATABASE_URL=postgres://postgres@127.0.0.1/postgres cargo run --features postgres --example postgres_cache
//! ```
#![allow(missing_debug_implementations, reason = "a program exports nothing")]

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Result;
use futures_util::future::select_all;
use lockwright::{Client, KeyedCache};
use tokio::sync::{Mutex, MutexGuard};
use tokio::time::timeout;
use tokio_postgres::{Client as Connection, Config, NoTls};

mod support;

/// The number of connections in a pool.
pub const POOL_SIZE: usize = 2;

/// Creates the tables, with two prices.
pub const SCHEMA: &str = "
    DROP TABLE IF EXISTS example_price, example_price_change;
    CREATE TABLE example_price (id INT PRIMARY KEY, cents INT NOT NULL);
    CREATE TABLE example_price_change (id INT NOT NULL, cents INT NOT NULL);
    INSERT INTO example_price VALUES (1, 100), (2, 250)";

const SELECT_PRICE: &str = "SELECT cents FROM example_price WHERE id = $1";
const SELECT_PRICES: &str = "SELECT id, cents FROM example_price WHERE id = ANY($1)";
const RAISE_PRICE: &str = "UPDATE example_price SET cents = cents + $2 WHERE id = $1";
const LOG_CHANGE: &str = "INSERT INTO example_price_change VALUES ($1, $2)";

/// Stands in for the pool of sqlx or deadpool.
#[derive(Clone)]
pub struct Pool {
    config: Arc<Config>,
    connections: Arc<[Mutex<Connection>]>,
}

impl Pool {
    /// Opens all connections.
    pub async fn connect(url: &str) -> Result<Self> {
        let mut config: Config = url.parse()?;
        // The first ends a write that is blocked in the database, which would keep its key locked.
        // The second unlocks the rows of a host that has gone silent.
        config.options("-c statement_timeout=5s -c idle_in_transaction_session_timeout=10s");
        let mut connections = Vec::new();
        for _ in 0..POOL_SIZE {
            connections.push(Mutex::new(open(&config).await?));
        }
        Ok(Self {
            config: config.into(),
            connections: connections.into(),
        })
    }

    /// Waits for a free connection, and replaces it if the server has closed it.
    pub async fn get(&self) -> Result<MutexGuard<'_, Connection>> {
        let waits = self.connections.iter().map(|connection| Box::pin(connection.lock()));
        let mut connection = select_all(waits).await.0;
        if connection.is_closed() {
            *connection = open(&self.config).await?;
        }
        Ok(connection)
    }
}

async fn open(config: &Config) -> Result<Connection> {
    let (connection, driver) = config.connect(NoTls).await?;
    tokio::spawn(driver);
    Ok(connection)
}

/// The state of one process.
#[derive(Clone)]
pub struct Shop {
    prices: KeyedCache<i32, Option<i32>>, // `None` caches the absence of a row
    pool: Pool,
}

impl Shop {
    /// Creates the cache, which clones share.
    pub fn new(client: &Client, pool: Pool) -> Self {
        let max_age = Duration::from_secs(300); // in case a connection breaks during a `COMMIT`
        let prices = client.cache("prices", 10_000).max_age(max_age).keyed(); // `i32` keys
        Self { prices, pool }
    }

    /// Queries the database only on a miss.
    pub async fn price(&self, id: i32) -> Result<Option<i32>> {
        let pool = self.pool.clone();
        let select = async move {
            let row = pool.get().await?.query_opt(SELECT_PRICE, &[&id]).await?;
            anyhow::Ok(row.map(|row| row.get(0)))
        };
        let load = || async { timeout(Duration::from_secs(10), select).await? };
        Ok(*self.prices.get_with(&id, load).await?)
    }

    /// Invalidates the price in every process. After an error, the change may be committed.
    pub async fn raise_price(&self, id: i32, cents: i32) -> Result<()> {
        let pool = self.pool.clone();
        let update = async move {
            let mut connection = pool.get().await?; // only once the lock is held
            let transaction = connection.transaction().await?;
            transaction.execute(RAISE_PRICE, &[&id, &cents]).await?;
            transaction.execute(LOG_CHANGE, &[&id, &cents]).await?;
            Ok(transaction.commit().await?) // before the lock is released
        };
        let work = async |_| timeout(Duration::from_secs(8), update).await?;
        self.prices.write(&id).call_to_completion(work).await
    }
}

impl Shop {
    /// Returns a price for each ID, and queries the missing ones together.
    pub async fn page(&self, ids: &[i32]) -> Result<Vec<Option<i32>>> {
        let load = |ids: Vec<i32>| {
            let pool = self.pool.clone(); // for each call, outside the `async` block
            let select = async move {
                let rows = pool.get().await?.query(SELECT_PRICES, &[&ids]).await?;
                let found: HashMap<i32, i32> =
                    rows.iter().map(|it| (it.get(0), it.get(1))).collect();
                anyhow::Ok(ids.into_iter().map(move |id| (id, found.get(&id).copied())))
            };
            async { timeout(Duration::from_secs(10), select).await? }
        };
        let prices = self.prices.get_many_with(ids, load).await?;
        Ok(ids.iter().map(|id| *prices[id]).collect())
    }
}

#[tokio::main]
async fn main() -> Result<()> {
    let pool = Pool::connect(&std::env::var("DATABASE_URL")?).await?;
    pool.get().await?.batch_execute(SCHEMA).await?;

    // Each client stands in for a process.
    let web_client = Client::connect(support::url()).await?;
    let admin_client = Client::connect(support::url()).await?;
    let web = Shop::new(&web_client, pool.clone());
    let admin = Shop::new(&admin_client, pool);

    println!("before the write: {:?}", web.price(1).await?);
    admin.raise_price(1, 20).await?;
    println!("after the write: {:?}", web.price(1).await?);
    println!("a page: {:?}", web.page(&[1, 2, 3]).await?);

    tokio::join!(web_client.close(), admin_client.close());
    Ok(())
}
