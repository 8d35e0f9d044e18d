//! Leader election: the lock holder leads, and its fencing token is its term. PostgreSQL rejects
//! the transactions of a deposed leader. They are written by hand, as in `docs/writing-by-hand.md`.
//!
//! It replaces the tables `example_scheduler` and `example_started_job`.
//!
//! ```sh
//! DATABASE_URL=postgres://postgres@127.0.0.1/postgres cargo run --features postgres --example leader
//! ```

use std::time::Duration;

use anyhow::{Result, ensure};
use lockwright::{Client, Held};
use tokio::time::timeout;
use tokio_postgres::{Client as Database, NoTls};

mod support;

const SCHEMA: &str = "
    DROP TABLE IF EXISTS example_scheduler, example_started_job;
    CREATE TABLE example_scheduler (term BIGINT);
    CREATE TABLE example_started_job (name TEXT);
    INSERT INTO example_scheduler VALUES (0)";

const WRITE_LIMIT: Duration = Duration::from_secs(8);
/// Without the second limit, a leader that goes silent in a transaction blocks its successors for hours.
const SET_LIMITS: &str = "SET LOCAL statement_timeout = '5s';
    SET LOCAL idle_in_transaction_session_timeout = '10s'";

async fn connect() -> Result<Database> {
    let (db, connection) = tokio_postgres::connect(&std::env::var("DATABASE_URL")?, NoTls).await?;
    tokio::spawn(connection);
    Ok(db)
}

/// Records a job, in a transaction that checks the leader's term before it reads anything. The
/// `UPDATE` also waits for a predecessor's transaction, so any read after it is up to date.
async fn start_job(term: i64, job: &str) -> Result<()> {
    let mut db = connect().await?;
    let transaction = db.transaction().await?;
    transaction.batch_execute(SET_LIMITS).await?;
    let updated_rows = transaction
        .execute(
            "UPDATE example_scheduler SET term = $1 WHERE term <= $1",
            &[&term],
        )
        .await?;
    ensure!(updated_rows == 1, "the term is stale");
    transaction
        .execute("INSERT INTO example_started_job VALUES ($1)", &[&job])
        .await?;
    Ok(transaction.commit().await?)
}

/// Waits to be elected, starts one job, and resigns. Returns the term.
async fn schedule(name: &'static str) -> Result<i64> {
    let client = Client::connect(support::url()).await?;
    let lock = client.lock("scheduler");
    // `call` ends the term as soon as the lock is lost. Each write re-enters it, and finishes.
    let lead = async |held: Held| {
        println!("{name} leads");
        let write = start_job(held.token(), name);
        lock.call_to_completion(async |_| timeout(WRITE_LIMIT, write).await?).await?;
        Ok(held.token())
    };
    lock.call(lead).await
}

#[tokio::main]
async fn main() -> Result<()> {
    connect().await?.batch_execute(SCHEMA).await?;
    let (one, two, three) = tokio::try_join!(schedule("one"), schedule("two"), schedule("three"))?;

    // Simulate the first leader resuming after a long pause.
    let stale = start_job(one.min(two).min(three), "stale").await;
    println!(
        "the deposed leader was rejected: {}",
        stale.expect_err("a stale term should be rejected")
    );
    Ok(())
}
