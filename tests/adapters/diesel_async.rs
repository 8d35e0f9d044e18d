//! The adapter for diesel-async, and what `failures` needs of that library. `tests/transaction/library.rs`
//! describes each item.
//!
//! This leaves out `pooler`, because Diesel itself fails to connect through a pooler that cannot prepare.

mod common;
#[path = "../../examples/adapters/diesel_async.rs"]
mod example;
#[path = "../transaction/failures/mod.rs"]
mod failures;
#[path = "diesel/pool.rs"]
mod pool;

use example::deposit;
use failures::{fixture, line};

mod library {
    use anyhow::Result;
    use diesel::QueryableByName;
    use diesel::result::{DatabaseErrorKind, Error};
    use diesel::sql_types::BigInt;
    use diesel_async::{AsyncConnection, AsyncPgConnection, RunQueryDsl, SimpleAsyncConnection};
    use futures_util::future::BoxFuture;
    use lockwright::sql::AdapterTransaction;

    use crate::example::Db;
    use crate::fixture::Abandoned;

    pub type Pool = Db;
    pub type Tx<'c> = AdapterTransaction<Db>;
    pub type Connection = AdapterTransaction<Db>;

    pub const HAS_SQLSTATE: bool = false;
    pub const ABANDONED: Abandoned = Abandoned::FailsTheWrite;
    pub const COMMITS_OF_LONG_SOAK: usize = 5000;
    pub const ROUND_TRIPS: usize = 6;

    #[derive(QueryableByName)]
    struct Row {
        #[diesel(sql_type = BigInt)]
        value: i64,
    }

    pub async fn connect(url: &str, size: u32) -> Result<Db> {
        let db = Db::new(url, size as usize)?;
        take_connection(&db).await?;
        Ok(db)
    }

    pub async fn take_connection(db: &Db) -> Result<impl Send + use<>> {
        Ok(db.0.get().await?)
    }

    pub async fn close(db: Db) {
        db.0.close();
    }

    async fn query_on(on: &mut AsyncPgConnection, text: &str, values: &[i64]) -> Result<i64> {
        let query = diesel::sql_query(text).into_boxed();
        let query = values.iter().fold(query, |query, it| query.bind::<BigInt, _>(*it));
        Ok(query.load::<Row>(on).await?.pop().map_or(0, |row| row.value))
    }

    pub async fn query(tx: &mut Connection, text: &'static str, values: &[i64]) -> Result<i64> {
        query_on(tx, text, values).await
    }

    pub async fn read(db: &Db, text: &'static str, id: i64) -> Result<i64> {
        let mut connection = db.0.get().await?;
        query_on(&mut connection, text, &[id]).await
    }

    pub async fn execute(tx: &mut Connection, script: &'static str) -> Result<()> {
        Ok(tx.batch_execute(script).await?)
    }

    pub async fn nest(
        tx: &mut Connection,
        script: &'static str,
        rest: BoxFuture<'static, Result<()>>,
    ) -> Result<()> {
        let nested = tx.transaction(async move |nested| {
            nested.batch_execute(script).await?;
            rest.await
        });
        nested.await
    }

    pub fn is_duplicate(error: &anyhow::Error) -> bool {
        matches!(
            error.downcast_ref(),
            Some(Error::DatabaseError(DatabaseErrorKind::UniqueViolation, _))
        )
    }
}
