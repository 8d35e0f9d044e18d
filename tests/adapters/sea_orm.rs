//! The adapter for SeaORM, and what `failures` needs of that library. `tests/transaction/library.rs`
//! describes each item.

mod common;
#[path = "../../examples/adapters/sea_orm.rs"]
mod example;
#[path = "../transaction/failures/mod.rs"]
mod failures;
mod pooler;
mod sea_orm_advice;

use failures::{fixture, line};

mod library {
    use anyhow::Result;
    use futures_util::future::BoxFuture;
    use lockwright::sql::AdapterTransaction;
    use sea_orm::{
        ConnectOptions, ConnectionTrait, Database, DbBackend, DbErr, SqlErr, Statement,
        TransactionTrait, Value,
    };

    use crate::example::Db;
    use crate::fixture::Abandoned;

    pub type Pool = Db;
    pub type Tx<'c> = AdapterTransaction<Db>;
    pub type Connection = AdapterTransaction<Db>;

    pub const HAS_SQLSTATE: bool = true;
    pub const ABANDONED: Abandoned = Abandoned::IsRolledBack;
    pub const COMMITS_OF_LONG_SOAK: usize = 5000;
    pub const ROUND_TRIPS: usize = 8;
    pub const POOLER_OPTIONS: &str = "&statement-cache-capacity=0";

    pub async fn connect(url: &str, size: u32) -> Result<Db> {
        let mut options = ConnectOptions::new(url);
        // PgBouncer refuses that setting.
        options
            .max_connections(size)
            .map_sqlx_postgres_opts(|it| it.extra_float_digits(None));
        Ok(Db(Database::connect(options).await?))
    }

    pub async fn take_connection(db: &Db) -> Result<impl Send + use<>> {
        Ok(db.0.get_postgres_connection_pool().acquire().await?)
    }

    pub async fn close(db: Db) {
        db.0.close().await.unwrap();
    }

    pub async fn query_on(on: &impl ConnectionTrait, text: &str, values: &[i64]) -> Result<i64> {
        let values = Vec::from_iter(values.iter().copied().map(Value::from));
        let statement = Statement::from_sql_and_values(DbBackend::Postgres, text, values);
        let rows = on.query_all_raw(statement).await?;
        Ok(rows.first().map_or(Ok(0), |row| row.try_get("", "value"))?)
    }

    pub async fn query(tx: &mut Connection, text: &'static str, values: &[i64]) -> Result<i64> {
        query_on(&**tx, text, values).await
    }

    pub async fn read(db: &Db, text: &'static str, id: i64) -> Result<i64> {
        query_on(&db.0, text, &[id]).await
    }

    pub async fn execute(tx: &mut Connection, script: &'static str) -> Result<()> {
        Ok(tx.execute_unprepared(script).await.map(drop)?)
    }

    pub async fn nest(
        tx: &mut Connection,
        script: &'static str,
        rest: BoxFuture<'static, Result<()>>,
    ) -> Result<()> {
        let nested = tx.transaction(|nested| {
            Box::pin(async move {
                nested.execute_unprepared(script).await?;
                rest.await
            })
        });
        nested.await.map_err(|error| anyhow::anyhow!("{error}"))
    }

    pub fn is_duplicate(error: &anyhow::Error) -> bool {
        let error = error.downcast_ref().and_then(DbErr::sql_err);
        matches!(error, Some(SqlErr::UniqueConstraintViolation(_)))
    }
}

/// SeaORM's own `commit` would then only release the savepoint.
#[tokio::test]
#[ignore = "needs PostgreSQL and Redis"]
async fn nested_transaction_that_outlives_the_work_loses_no_write() -> anyhow::Result<()> {
    let world = fixture::World::new().await?;
    let write = world.a.cache.write(&0).transaction(&world.a.fenced(), async |tx| {
        fixture::increment(tx, 1, async { Ok(()) }).await?;
        anyhow::Ok(sea_orm::TransactionTrait::begin(&**tx).await?)
    });
    world.expect(fixture::Claim::Committed, &write.await.map(drop)).await
}

#[tokio::test]
#[ignore = "needs PostgreSQL and Redis"]
async fn cached_deposit_reaches_another_host() -> anyhow::Result<()> {
    let world = fixture::World::new().await?;
    let [writer, reader] =
        [&world.a, &world.b].map(|host| example::Accounts::new(&host.client, host.pool.clone()));
    assert_eq!(reader.balance(1).await?, Some(0));
    // The cache misses a change that bypasses it, which shows that it has served a hit.
    world.sql("UPDATE account SET balance = 1 WHERE id = 1").await?;
    assert_eq!(reader.balance(1).await?, Some(0));

    let deposit = tokio::spawn(async move { writer.deposit(1, 5).await });
    assert_eq!(deposit.await??, 6);
    assert_eq!(reader.balance(1).await?, Some(6));
    assert!(reader.deposit(99, 5).await.is_err());
    assert_eq!(reader.balance(99).await?, None);
    Ok(())
}
