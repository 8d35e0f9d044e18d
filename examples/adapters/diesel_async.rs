//! `Lock::transaction` on diesel-async. Copy this file as `db.rs`, and replace
//! `account` and `deposit` with your own.
//!
//! lockwright needs no feature for it. The application needs:
//!
//! ```toml
//! anyhow = "1"
//! diesel = "2.4"
//! diesel-async = { version = "0.10", features = ["deadpool", "postgres"] }
//! ```

use anyhow::{Result, bail};
use diesel::sql_types::Text;
use diesel::{ExpressionMethods, QueryDsl, QueryableByName};
use diesel_async::pooled_connection::deadpool::{Object, Pool};
use diesel_async::{
    AnsiTransactionManager, AsyncConnection, AsyncPgConnection, RunQueryDsl, SimpleAsyncConnection,
    TransactionManager,
};
use lockwright::Client;
use lockwright::sql::Adapter;

/// Give the pool a `wait_timeout` and a `create_timeout`. Otherwise, calls that were cancelled during an
/// outage stay in its queue.
#[derive(Clone)]
pub struct Db(pub Pool<AsyncPgConnection>);

type Connection = Object<AsyncPgConnection>;

#[derive(QueryableByName)]
struct Row {
    #[diesel(sql_type = Text)]
    value: String,
}

// Diesel's errors have no SQLSTATE, so this leaves out `sqlstate`. It reads and resets the state of
// Diesel's transaction manager through two methods that are public, but hidden from the documentation.
impl Adapter for Db {
    type Transaction = Connection;
    type Error = anyhow::Error;

    async fn begin(&self) -> Result<Connection> {
        let mut tx = self.0.get().await?;
        AnsiTransactionManager::begin_transaction(&mut *tx).await?;
        Ok(tx)
    }

    async fn query(tx: &mut Connection, sql: String, values: Vec<String>) -> Result<Vec<String>> {
        let query = diesel::sql_query(sql).into_boxed();
        let query = values.into_iter().fold(query, |query, value| query.bind::<Text, _>(value));
        Ok(query.load::<Row>(tx).await?.into_iter().map(|row| row.value).collect())
    }

    async fn commit(mut tx: Connection) -> Result<()> {
        let status = AnsiTransactionManager::transaction_manager_status_mut(&mut *tx);
        if !matches!(status.transaction_depth(), Ok(Some(depth)) if depth.get() == 1) {
            end(tx, "ROLLBACK").await?;
            bail!("the work has cancelled a nested transaction, so nothing was committed");
        }
        end(tx, "COMMIT").await
    }

    async fn rollback(tx: Connection) -> Result<()> {
        end(tx, "ROLLBACK").await
    }
}

/// Ends all levels of the transaction. Diesel's own methods end only the innermost one, which is not
/// ours if a nested transaction was cancelled. Diesel's `Instrumentation` gets no event for this.
async fn end(mut tx: Connection, statement: &str) -> Result<()> {
    tx.batch_execute(statement).await?;
    // Without this, as after an error, the pool replaces the connection.
    *tx.transaction_state() = AnsiTransactionManager::default();
    Ok(())
}

diesel::table! {
    account {
        id -> BigInt,
        balance -> BigInt,
    }
}

/// Returns the new balance. `tx` is a connection of Diesel.
pub async fn deposit(client: &Client, db: &Db, id: i64, amount: i64) -> Result<i64> {
    let write = client.lock(format!("account:{id}")).transaction(db, async |tx| {
        let row = account::table.find(id);
        let balance = row.select(account::balance).first::<i64>(tx).await? + amount;
        diesel::update(row).set(account::balance.eq(balance)).execute(tx).await?;
        Ok(balance)
    });
    write.await
}
