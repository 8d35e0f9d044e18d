//! The adapter for deadpool-postgres, and what `failures` needs of that library. `tests/transaction/library.rs`
//! describes each item.

mod common;
#[path = "../../examples/adapters/deadpool_postgres.rs"]
mod example;
#[path = "../transaction/failures/mod.rs"]
mod failures;
mod pooler;

use failures::{fixture, line};

mod library {
    use anyhow::Result;
    use deadpool_postgres::tokio_postgres::error::SqlState;
    use deadpool_postgres::tokio_postgres::types::Type;
    use deadpool_postgres::tokio_postgres::{Client, NoTls};
    use deadpool_postgres::{Manager, PoolError};
    use futures_util::future::BoxFuture;
    use lockwright::sql::AdapterTransaction;

    use crate::example::Db;
    use crate::fixture::Abandoned;

    pub type Pool = Db;
    pub type Tx<'c> = AdapterTransaction<Db>;
    pub type Connection = AdapterTransaction<Db>;

    pub const HAS_SQLSTATE: bool = true;
    pub const ABANDONED: Abandoned = Abandoned::IsCommitted;
    pub const COMMITS_OF_LONG_SOAK: usize = 5000;
    pub const ROUND_TRIPS: usize = 5;
    pub const POOLER_OPTIONS: &str = "";

    pub async fn connect(url: &str, size: u32) -> Result<Db> {
        let pool = deadpool_postgres::Pool::builder(Manager::new(url.parse()?, NoTls));
        let db = Db(pool.max_size(size as usize).build()?);
        take_connection(&db).await?;
        Ok(db)
    }

    pub async fn take_connection(db: &Db) -> Result<impl Send + use<>> {
        Ok(db.0.get().await?)
    }

    pub async fn close(db: Db) {
        db.0.close();
    }

    async fn query_on(client: &Client, text: &str, values: &[i64]) -> Result<i64> {
        let values = Vec::from_iter(values.iter().map(|it| (it as _, Type::INT8)));
        let rows = client.query_typed(text, &values).await?;
        Ok(rows.first().map_or(0, |row| row.get("value")))
    }

    pub async fn query(tx: &mut Connection, text: &'static str, values: &[i64]) -> Result<i64> {
        query_on(tx, text, values).await
    }

    pub async fn read(db: &Db, text: &'static str, id: i64) -> Result<i64> {
        let client = db.0.get().await?;
        query_on(&client, text, &[id]).await
    }

    pub async fn execute(tx: &mut Connection, script: &'static str) -> Result<()> {
        Ok(tx.batch_execute(script).await?)
    }

    pub async fn nest(
        tx: &mut Connection,
        script: &'static str,
        rest: BoxFuture<'static, Result<()>>,
    ) -> Result<()> {
        execute(tx, "SAVEPOINT nested").await?;
        let result = async { execute(tx, script).await.and(rest.await) }.await;
        match result {
            Ok(()) => execute(tx, "RELEASE nested").await,
            Err(_) => execute(tx, "ROLLBACK TO nested").await.and(result),
        }
    }

    pub fn is_duplicate(error: &anyhow::Error) -> bool {
        let duplicate = Some(&SqlState::UNIQUE_VIOLATION);
        matches!(error.downcast_ref(), Some(PoolError::Backend(it)) if it.code() == duplicate)
    }
}

/// `Client::transaction` needs `&mut Client`. If the connection lent one, this would be ambiguous.
const _: fn() = || {
    trait LendsNoMut<Reason> {
        fn check() {}
    }
    impl<T> LendsNoMut<()> for T {}
    impl<T: std::ops::DerefMut> LendsNoMut<bool> for T {}
    <example::Connection as LendsNoMut<_>>::check();
};
