//! The adapter for deadpool-postgres that applications have copied from 0.1.12. It must keep working, so do
//! not change it.

use std::ops::Deref;

use deadpool_postgres::tokio_postgres::types::Type;
use deadpool_postgres::{Object, Pool, PoolError};
use lockwright::Client;
use lockwright::sql::Adapter;

/// Give the pool a `wait_timeout` and a `create_timeout`. Otherwise, calls that were cancelled during an
/// outage stay in its queue.
#[derive(Clone)]
pub struct Db(pub Pool);

/// A connection within a transaction. It lends no `&mut Client`, because committing the result of
/// `Client::transaction` would commit this transaction. To nest, send `SAVEPOINT`.
pub struct Connection(Object);

impl Deref for Connection {
    type Target = Object;

    fn deref(&self) -> &Object {
        &self.0
    }
}

impl Adapter for Db {
    type Transaction = Connection;
    type Error = PoolError;

    async fn begin(&self) -> Result<Connection, PoolError> {
        let tx = Connection(self.0.get().await?);
        tx.batch_execute("BEGIN").await?;
        Ok(tx)
    }

    async fn query(
        tx: &mut Connection,
        sql: String,
        values: Vec<String>,
    ) -> Result<Vec<String>, PoolError> {
        let values = Vec::from_iter(values.iter().map(|value| (value as _, Type::TEXT)));
        let rows = tx.query_typed(&sql, &values).await?;
        rows.iter().map(|row| Ok(row.try_get("value")?)).collect()
    }

    async fn commit(tx: Connection) -> Result<(), PoolError> {
        Ok(tx.batch_execute("COMMIT").await?)
    }

    async fn rollback(tx: Connection) -> Result<(), PoolError> {
        Ok(tx.batch_execute("ROLLBACK").await?)
    }

    fn sqlstate(error: &PoolError) -> Option<String> {
        match error {
            PoolError::Backend(error) => Some(error.code()?.code().to_owned()),
            _ => None,
        }
    }
}

/// Returns the new balance. `tx` has the methods of `&Client`.
pub async fn deposit(client: &Client, db: &Db, id: i64, amount: i64) -> anyhow::Result<i64> {
    let write = client.lock(format!("account:{id}")).transaction(db, async |tx| {
        let row = tx.query_one("SELECT balance FROM account WHERE id = $1", &[&id]).await?;
        let balance = row.try_get::<_, i64>("balance")? + amount;
        let update = tx.prepare_cached("UPDATE account SET balance = $2 WHERE id = $1").await?;
        tx.execute(&update, &[&id, &balance]).await?;
        Ok(balance)
    });
    write.await
}
