//! What the shared tests need of SeaORM, in either series. `tests/transaction/library.rs` describes each item.

use anyhow::Result;
use futures_util::future::BoxFuture;
use futures_util::{FutureExt, TryFutureExt};
use sea_orm::sqlx::postgres::PgPoolOptions;
use sea_orm::sqlx::{Executor, PgConnection};
use sea_orm::{
    ConnectOptions, ConnectionTrait, Database, DatabaseConnection, DatabaseTransaction, DbBackend,
    DbErr, SqlErr, Statement, TransactionTrait, Value,
};

use crate::fixture::{Abandoned, Hook};
pub use crate::series::Pool;
use crate::series::{query_all, share};

pub type Tx<'c> = DatabaseTransaction;
pub type Connection = DatabaseTransaction;

pub const HAS_SQLSTATE: bool = true;
pub const ABANDONED: Abandoned = Abandoned::IsRolledBack;
pub const COMMITS_OF_LONG_SOAK: usize = 5000;
pub const ROUND_TRIPS: usize = 8;
#[allow(dead_code, reason = "SeaORM 1.1 does not work behind such a pooler")]
pub const POOLER_OPTIONS: &str = "&statement-cache-capacity=0";

pub async fn connect(url: &str, size: u32) -> Result<Pool> {
    let mut options = ConnectOptions::new(url);
    // PgBouncer refuses that setting.
    options
        .max_connections(size)
        .map_sqlx_postgres_opts(|it| it.extra_float_digits(None));
    Ok(share(Database::connect(options).await?))
}

pub fn pool_with_hook(url: &str, hook: Hook) -> Result<Pool> {
    let apply = async |connection: &mut PgConnection, hook: Hook| {
        connection.execute(hook().await).await.map(drop)
    };
    let on_connect = hook.clone();
    let options = PgPoolOptions::new()
        .max_connections(1)
        .after_connect(move |it, _| Box::pin(apply(it, on_connect.clone())))
        .before_acquire(move |it, _| apply(it, hook.clone()).map_ok(|()| true).boxed());
    Ok(share(DatabaseConnection::from(options.connect_lazy(url)?)))
}

pub async fn take_connection(db: &DatabaseConnection) -> Result<impl Send + use<>> {
    Ok(db.get_postgres_connection_pool().acquire().await?)
}

pub async fn close(db: Pool) {
    db.close_by_ref().await.unwrap();
}

pub async fn query_on(on: &impl ConnectionTrait, text: &str, values: &[i64]) -> Result<i64> {
    let values = Vec::from_iter(values.iter().copied().map(Value::from));
    let statement = Statement::from_sql_and_values(DbBackend::Postgres, text, values);
    let rows = query_all(on, statement).await?;
    Ok(rows.first().map_or(Ok(0), |row| row.try_get("", "value"))?)
}

pub async fn query(tx: &mut Connection, text: &'static str, values: &[i64]) -> Result<i64> {
    query_on(tx, text, values).await
}

pub async fn read(db: &DatabaseConnection, text: &'static str, id: i64) -> Result<i64> {
    query_on(db, text, &[id]).await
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
