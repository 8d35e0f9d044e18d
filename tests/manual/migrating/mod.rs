//! The code of `docs/migrating.md`. Its tests are in the module below.

mod from_moka;

use from_moka::Database;

// The guide starts here.

use anyhow::Result;
use lockwright::{Client, KeyedCache, TupleKey};
use std::time::Duration;
use tokio::time::timeout;

const QUERY_LIMIT: Duration = Duration::from_secs(8);

#[derive(Clone)]
struct Stock {
    counts: KeyedCache<TupleKey<(String, u64)>, i64>,
    database: Database, // your connection pool
}

impl Stock {
    fn new(client: &Client, database: Database) -> Self {
        let counts = client
            .cache("stock", 10_000) // the same name in every process
            .max_age(Duration::from_secs(300)) // in case a write is missed
            .max_idle(Duration::from_secs(60))
            .read_through_after(Duration::from_secs(1)) // keep reading during an outage
            .keyed();
        Self { counts, database }
    }

    async fn count(&self, shop: String, item: u64) -> Result<i64> {
        let key = TupleKey((shop.clone(), item));
        let database = self.database.clone();
        let load = async move || timeout(QUERY_LIMIT, database.select(&shop, item)).await?;
        Ok(*self.counts.get_with(&key, load).await?)
    }

    async fn add(&self, shop: String, item: u64, amount: i64) -> Result<()> {
        let key = TupleKey((shop.clone(), item));
        let database = self.database.clone();
        // UPDATE stock SET count = count + $3 WHERE shop = $1 AND item = $2
        let update = async move |_| timeout(QUERY_LIMIT, database.add(&shop, item, amount)).await?;
        self.counts.write(&key).call_to_completion(update).await
    }
}
