//! The code of `docs/writing.md`, block for block. Its tests are in the modules below.

#[cfg(feature = "mysql")]
mod mysql;
mod parcel;
mod rows;
mod rules;

use parcel::order_pickup;

// The guide starts here.

use anyhow::{Result, ensure};
use lockwright::{Client, Held};
use std::time::Duration;
use tokio::time::timeout;

pub const WRITE_LIMIT: Duration = Duration::from_secs(8);

async fn ship(client: &Client, pool: Pool, id: i64) -> Result<()> {
    let write = async move |held: Held| {
        let mut connection = pool.get().await?; // only once the lock is held
        let transaction = connection.transaction().await?;
        fence(&transaction, held.name(), held.token()).await?;
        let update = "UPDATE parcel SET shipped = true WHERE id = $1 AND NOT shipped";
        if transaction.execute(update, &[&id]).await? == 1 {
            order_pickup(id).await?; // your call to another service
        }
        Ok(transaction.commit().await?) // before the lock is released
    };
    let limited = async move |held| timeout(WRITE_LIMIT, write(held)).await?;
    client.lock(format!("parcel:{id}")).call_to_completion(limited).await
}

/// Waits for other holders' transactions, and fails if a later holder has committed.
pub async fn fence(
    transaction: &tokio_postgres::Transaction<'_>,
    name: &str,
    token: i64,
) -> Result<()> {
    let upsert = "INSERT INTO fence (name, token) VALUES ($1, $2)
        ON CONFLICT (name) DO UPDATE SET token = $2 WHERE fence.token <= $2";
    let rows = transaction.execute(upsert, &[&name, &token]).await?;
    ensure!(rows == 1, "a later holder of {name} has written");
    Ok(())
}

/// Stands for your connection pool. This one opens a connection for each write.
#[derive(Clone)]
pub struct Pool(tokio_postgres::Config);

impl Pool {
    pub fn new(url: &str) -> Result<Self> {
        let mut config: tokio_postgres::Config = url.parse()?;
        config.options("-c statement_timeout=5s -c idle_in_transaction_session_timeout=10s");
        Ok(Self(config))
    }

    pub async fn get(&self) -> Result<tokio_postgres::Client> {
        let (connection, driver) = self.0.connect(tokio_postgres::NoTls).await?;
        tokio::spawn(driver);
        Ok(connection)
    }
}
