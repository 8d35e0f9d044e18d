//! A cache over PostgreSQL. Each write is a transaction of sqlx under the key's write lock.
//!
//! It replaces the schema `example_shop`. The locks are in memory, unless you add
//! `-- --url redis://127.0.0.1`, or the URL of any other backend.
//!
//! ```sh
//! DATABASE_URL=postgres://postgres@127.0.0.1/postgres cargo run --features sqlx-postgres-0_8 --example postgres_cache
//! ```
#![allow(missing_debug_implementations, reason = "a program exports nothing")]

use std::collections::HashMap;
use std::time::Duration;

use anyhow::{Context, Result};
use lockwright::{Client, KeyedCache};
use sqlx::postgres::PgPoolOptions;
use sqlx::{Executor, PgPool, query, query_as, query_scalar};
use sqlx_0_8 as sqlx; // only because this package has two versions of sqlx
use tokio::time::timeout;

mod support;

/// Creates the tables, with two prices.
pub const SCHEMA: &str = "
    CREATE TABLE lockwright_fence (name TEXT PRIMARY KEY, token BIGINT NOT NULL);
    CREATE TABLE example_price (id INT PRIMARY KEY, cents INT NOT NULL);
    CREATE TABLE example_price_change (id INT NOT NULL, cents INT NOT NULL);
    INSERT INTO example_price VALUES (1, 100), (2, 250)";

const SELECT_PRICE: &str = "SELECT cents FROM example_price WHERE id = $1";
const SELECT_PRICES: &str = "SELECT id, cents FROM example_price WHERE id = ANY($1)";
const RAISE_PRICE: &str = "UPDATE example_price SET cents = cents + $2 WHERE id = $1";
const LOG_CHANGE: &str = "INSERT INTO example_price_change VALUES ($1, $2)";

/// The state of one process.
#[derive(Clone)]
pub struct Shop {
    prices: KeyedCache<i32, Option<i32>>, // `None` caches the absence of a row
    pool: PgPool,
}

impl Shop {
    /// Creates the cache, which clones share.
    pub fn new(client: &Client, pool: PgPool) -> Self {
        let prices = client.cache("prices", 10_000).keyed();
        Self { prices, pool }
    }

    /// Queries the database only on a miss.
    pub async fn price(&self, id: i32) -> Result<Option<i32>> {
        let pool = self.pool.clone();
        let load = async move || {
            let select = query_scalar(SELECT_PRICE).bind(id).fetch_optional(&pool);
            anyhow::Ok(timeout(Duration::from_secs(10), select).await??)
        };
        Ok(*self.prices.get_with(&id, load).await?)
    }

    /// Invalidates the price in every process.
    pub async fn raise_price(&self, id: i32, cents: i32) -> Result<()> {
        let key = self.prices.write(&id);
        key.transaction(&self.pool, async |tx| {
            query(RAISE_PRICE).bind(id).bind(cents).execute(&mut **tx).await?;
            query(LOG_CHANGE).bind(id).bind(cents).execute(&mut **tx).await?;
            Ok(())
        })
        .await
    }
}

impl Shop {
    /// Returns a price for each ID, and queries the missing ones together.
    pub async fn page(&self, ids: &[i32]) -> Result<Vec<Option<i32>>> {
        let load = |ids: Vec<i32>| {
            let pool = self.pool.clone(); // for each call, outside the `async` block
            async move {
                let select = query_as(SELECT_PRICES).bind(&ids).fetch_all(&pool);
                let rows = timeout(Duration::from_secs(10), select).await??;
                let found: HashMap<i32, i32> = HashMap::from_iter(rows);
                anyhow::Ok(ids.into_iter().map(move |id| (id, found.get(&id).copied())))
            }
        };
        let prices = self.prices.get_many_with(ids, load).await?;
        Ok(ids.iter().map(|id| *prices[id]).collect())
    }
}

/// Connects to an empty schema, which keeps the example away from an application's fence.
async fn connect_to_own_schema() -> Result<PgPool> {
    let url = std::env::var("DATABASE_URL").context("set DATABASE_URL")?;
    let options = PgPoolOptions::new().after_connect(|connection, _| {
        Box::pin(async { connection.execute("SET search_path = example_shop").await.map(drop) })
    });
    let pool = options.connect(&url).await?;
    pool.execute("DROP SCHEMA IF EXISTS example_shop CASCADE; CREATE SCHEMA example_shop")
        .await?;
    Ok(pool)
}

#[tokio::main]
async fn main() -> Result<()> {
    let pool = connect_to_own_schema().await?;
    pool.execute(SCHEMA).await?;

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
