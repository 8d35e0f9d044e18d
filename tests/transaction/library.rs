//! What the tests in `failures`, `rules` and `tenants` need of the library under test, which here is sqlx.

use anyhow::Result;
use futures_util::future::BoxFuture;
use futures_util::{FutureExt, TryFutureExt};
use sqlx::postgres::PgPoolOptions;
use sqlx::{Connection as _, Executor, PgConnection, PgPool, PgTransaction};

pub use crate::fixture::connect;
use crate::fixture::{Abandoned, Hook, sql};

pub type Pool = PgPool;
/// What the work receives.
pub type Tx<'c> = PgTransaction<'c>;
/// What the work passes to a function.
pub type Connection = PgConnection;

pub const HAS_SQLSTATE: bool = true;
pub const ABANDONED: Abandoned = Abandoned::IsRolledBack;
pub const COMMITS_OF_LONG_SOAK: usize = 50_000;

/// Returns a pool of one connection.
pub fn pool_with_hook(url: &str, hook: Hook) -> Result<Pool> {
    let apply = async |connection: &mut PgConnection, hook: Hook| {
        connection.execute(hook().await).await.map(drop)
    };
    let on_connect = hook.clone();
    let options = PgPoolOptions::new()
        .max_connections(1)
        .after_connect(move |it, _| Box::pin(apply(it, on_connect.clone())))
        .before_acquire(move |it, _| apply(it, hook.clone()).map_ok(|()| true).boxed());
    Ok(options.connect_lazy(url)?)
}

/// The connection returns to the pool when it is dropped.
pub async fn take_connection(pool: &Pool) -> Result<impl Send + use<>> {
    Ok(pool.acquire().await?)
}

pub async fn close(pool: Pool) {
    pool.close().await;
}

/// Runs one statement with parameters. Returns the column `value` of its first row, or 0 without one.
pub async fn query(tx: &mut Connection, text: &'static str, values: &[i64]) -> Result<i64> {
    let query = values.iter().fold(sqlx::query_scalar(text), |query, it| query.bind(*it));
    Ok(query.fetch_optional(tx).await?.unwrap_or(0))
}

/// Like [`query`], outside a transaction.
pub async fn read(pool: &Pool, text: &'static str, id: i64) -> Result<i64> {
    Ok(sqlx::query_scalar(text).bind(id).fetch_one(pool).await?)
}

/// Runs any number of statements, without preparing them.
pub async fn execute(tx: &mut Connection, script: &'static str) -> Result<()> {
    sql(tx, script).await.map(drop)
}

/// Runs `script` and then `rest` in a nested transaction, which commits if both succeed.
pub async fn nest(
    tx: &mut Connection,
    script: &'static str,
    rest: BoxFuture<'static, Result<()>>,
) -> Result<()> {
    let mut nested = tx.begin().await?;
    execute(&mut nested, script).await?;
    rest.await?;
    Ok(nested.commit().await?)
}

/// Returns whether `error` is the library's own for a violated unique constraint.
pub fn is_duplicate(error: &anyhow::Error) -> bool {
    let error = error.downcast_ref().and_then(sqlx::Error::as_database_error);
    error.is_some_and(|it| it.is_unique_violation())
}
