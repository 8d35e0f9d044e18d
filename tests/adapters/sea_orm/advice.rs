//! What the manual advises a user of SeaORM.

use anyhow::Result;
use futures_util::future::try_join_all;
use lockwright::sql::Adapter;
use sea_orm::{
    ConnectOptions, ConnectionTrait, Database, DatabaseConnection, DatabaseTransaction, DbBackend,
    DbErr, IsolationLevel, Statement, TransactionTrait, Value,
};
use support::service::Service;

use crate::deposit;
use crate::fixture::World;
use crate::library::{POOLER_OPTIONS, ROUND_TRIPS, connect, execute, query_on, take_connection};

#[tokio::test]
#[ignore = "needs PostgreSQL and Redis"]
async fn pool_that_does_not_test_its_connections_saves_a_round_trip() -> Result<()> {
    let world = World::new().await?;
    let mut options = ConnectOptions::new(world.url_at(world.line.port));
    options.max_connections(1).test_before_acquire(false);
    let db = Database::connect(options).await?;
    // Taking the only connection waits for the ping that follows its return.
    let requests_of = async |writes| {
        let before = world.line.requests();
        for _ in 0..writes {
            let write = world.a.client.lock("a").transaction(&db, async |tx| {
                execute(tx, "UPDATE account SET balance = balance + 1 WHERE id = 0").await
            });
            write.await?;
        }
        let _connection = take_connection(&db).await?;
        anyhow::Ok(world.line.requests() - before)
    };
    requests_of(2).await?;
    let overhead = requests_of(0).await?;
    assert_eq!(requests_of(5).await? - overhead, (ROUND_TRIPS - 1) * 5);
    Ok(())
}

/// An adapter that chooses the isolation level. It is only for work that begins no nested transaction.
#[derive(Clone)]
struct Serializable(DatabaseConnection);

impl Adapter for Serializable {
    type Transaction = DatabaseTransaction;
    type Error = DbErr;

    async fn begin(&self) -> Result<DatabaseTransaction, DbErr> {
        self.0.begin_with_config(Some(IsolationLevel::Serializable), None).await
    }

    async fn query(
        tx: &mut DatabaseTransaction,
        sql: String,
        values: Vec<String>,
    ) -> Result<Vec<String>, DbErr> {
        let values = values.into_iter().map(Value::from);
        let statement = Statement::from_sql_and_values(DbBackend::Postgres, sql, values);
        let rows = tx.query_all_raw(statement).await?;
        rows.iter().map(|row| row.try_get("", "value")).collect()
    }

    async fn commit(tx: DatabaseTransaction) -> Result<(), DbErr> {
        tx.commit().await
    }

    async fn rollback(tx: DatabaseTransaction) -> Result<(), DbErr> {
        tx.rollback().await
    }
}

#[tokio::test]
#[ignore = "needs PostgreSQL and Redis"]
async fn begin_of_an_adapter_sets_the_isolation_level() -> Result<()> {
    let world = World::new().await?;
    let db = Serializable(world.a.pool.clone());
    let write = world.a.client.lock("a").transaction(&db, async |tx| {
        let insert = "INSERT INTO ledger
            SELECT 1 WHERE current_setting('transaction_isolation') = 'serializable'";
        anyhow::Ok(tx.execute_unprepared(insert).await?)
    });
    write.await?;
    assert!(world.has_committed(1).await?);
    Ok(())
}

/// Outside a transaction, sqlx can prepare a query on one of the server's connections, and then
/// run it on another.
#[tokio::test]
#[ignore = "needs PgBouncer, PostgreSQL and Redis"]
async fn reads_in_a_transaction_work_behind_a_pooler_that_cannot_prepare() -> Result<()> {
    let postgres = Service::postgres();
    let (world, pgbouncer) = (World::on(&postgres).await?, Service::pgbouncer(&postgres));
    let db = connect(&(world.url_at(pgbouncer.port()) + POOLER_OPTIONS), 4).await?;
    let deposit_and_read = async |id| {
        for _ in 0..10 {
            let deposited = deposit(&world.a.client, &db, id, 1).await?;
            let tx = db.begin().await?;
            let select = "SELECT balance AS value FROM account WHERE id = $1";
            assert!(query_on(&tx, select, &[id]).await? >= deposited);
        }
        anyhow::Ok(())
    };
    try_join_all((0..10).map(&deposit_and_read)).await?;
    assert_eq!(
        world.sql("SELECT sum(balance)::bigint FROM account").await?,
        100
    );
    Ok(())
}
