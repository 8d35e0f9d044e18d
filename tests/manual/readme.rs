//! The README's transaction, against the same failures as that of the guide to caching.

use anyhow::Result;
use lockwright::{Cache, Client};
use sqlx::{PgPool, query, query_scalar};

use crate::caching::fleet::CachedRow;
use crate::caching::writes::check_every_failure;

extracted!("README.md", raise_price);

#[derive(Clone)]
struct Boots {
    prices: Cache<i32>,
    pool: PgPool,
}

impl CachedRow for Boots {
    const SCHEMA: &str = "
        CREATE TABLE lockwright_fence (name TEXT PRIMARY KEY, token BIGINT NOT NULL);
        CREATE TABLE price AS SELECT 'boots' AS item, 100 AS cents";
    const TABLE: &str = "price";
    const SELECT: &str = "SELECT cents FROM price";
    const LOCK: &str = "prices:boots";

    fn create(client: &Client, pool: PgPool) -> Self {
        let prices = client.cache("prices", 1);
        Self { prices, pool }
    }

    async fn read(self) -> Result<i32> {
        let Self { prices, pool } = self;
        let load = async move || query_scalar(Self::SELECT).fetch_one(&pool).await;
        Ok(*prices.get_with("boots", load).await?)
    }

    async fn add_20(self) -> Result<()> {
        raise_price(&self.prices, &self.pool).await
    }
}

#[test]
#[ignore = "needs PostgreSQL and Redis"]
fn next_write_succeeds_and_is_seen_after_each_failure() {
    check_every_failure::<Boots>();
}
