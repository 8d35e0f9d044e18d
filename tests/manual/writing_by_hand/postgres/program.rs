//! The code that the page taught for PostgreSQL until 0.1.11.

use anyhow::{Result, ensure};
use deadpool_postgres::Pool;
use lockwright::{Client, Held, KeyedCache};
use std::time::Duration;
use tokio::time::timeout;
use tokio_postgres::Transaction;

use crate::parcel::run_step as order_pickup;

pub const WRITE_LIMIT: Duration = Duration::from_secs(8);
pub const SET_LIMITS: &str = "SET LOCAL statement_timeout = '5s';
    SET LOCAL idle_in_transaction_session_timeout = '10s'";

pub async fn ship(client: &Client, pool: Pool, id: i64) -> Result<()> {
    let write = async move |held: Held| {
        let mut connection = pool.get().await?; // only once the lock is held
        let transaction = connection.transaction().await?;
        transaction.batch_execute(SET_LIMITS).await?;
        fence(&transaction, held.name(), held.token()).await?;
        mark_shipped(&transaction, id).await?;
        Ok(transaction.commit().await?) // before the lock is released
    };
    let limited = async move |held| timeout(WRITE_LIMIT, write(held)).await?;
    client.lock(format!("parcel:{id}")).call_to_completion(limited).await
}

pub async fn mark_shipped(transaction: &Transaction<'_>, id: i64) -> Result<()> {
    let update = "UPDATE parcel SET shipped = true WHERE id = $1 AND NOT shipped";
    if transaction.execute(update, &[&id]).await? == 1 {
        order_pickup(id).await?; // your call to another service
    }
    Ok(())
}

/// Returns `false` if there is no job.
pub async fn run_oldest(pool: Pool, shipped: KeyedCache<i64, bool>, queue: Held) -> Result<bool> {
    let oldest = "SELECT id, parcel FROM shipment ORDER BY id LIMIT 1";
    let select = async { anyhow::Ok(pool.get().await?.query_opt(oldest, &[]).await?) };
    let Some(job) = timeout(WRITE_LIMIT, select).await?? else {
        return Ok(false);
    };
    let (id, parcel): (i64, i64) = (job.get("id"), job.get("parcel"));
    let write = async move |key: Held| {
        let mut connection = pool.get().await?;
        let transaction = connection.transaction().await?;
        transaction.batch_execute(SET_LIMITS).await?;
        fence(&transaction, queue.name(), queue.token()).await?;
        fence(&transaction, key.name(), key.token()).await?; // against the key's other writers
        // The job was read before the fence, so another holder may have run it.
        if transaction.execute("DELETE FROM shipment WHERE id = $1", &[&id]).await? == 1 {
            mark_shipped(&transaction, parcel).await?;
        }
        transaction.commit().await?;
        Ok(true)
    };
    let key = shipped.write(&parcel).timeout(Duration::from_secs(10));
    key.call_to_completion(async move |key| timeout(WRITE_LIMIT, write(key)).await?)
        .await
}

/// Waits for other holders' transactions, and fails if a later holder has committed.
pub async fn fence(transaction: &Transaction<'_>, name: &str, token: i64) -> Result<()> {
    let upsert = "INSERT INTO fence (name, token) VALUES ($1, $2)
        ON CONFLICT (name) DO UPDATE SET token = $2 WHERE fence.token <= $2";
    let rows = transaction.execute(upsert, &[&name, &token]).await?;
    ensure!(rows == 1, "a later holder of {name} has written");
    Ok(())
}
