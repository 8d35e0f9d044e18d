//! What the shared tests need of deadpool-postgres, in either series. `tests/transaction/library.rs` describes
//! each item.

use anyhow::Result;
use deadpool_postgres::tokio_postgres::error::SqlState;
use deadpool_postgres::tokio_postgres::types::Type;
use deadpool_postgres::tokio_postgres::{Client, NoTls};
use deadpool_postgres::{HookError, Manager, PoolError};
use futures_util::future::BoxFuture;
use lockwright::sql::TransactionPool;

use crate::fixture::{Abandoned, Hook};

pub type Pool = deadpool_postgres::Pool;
pub type Tx<'c> = <Pool as TransactionPool>::Transaction<'c>;
pub type Connection = Tx<'static>;

pub const HAS_SQLSTATE: bool = true;
pub const ABANDONED: Abandoned = Abandoned::IsCommitted;
pub const COMMITS_OF_LONG_SOAK: usize = 5000;
pub const ROUND_TRIPS: usize = 5;
pub const POOLER_OPTIONS: &str = "";

pub async fn connect(url: &str, size: u32) -> Result<Pool> {
    let pool = Pool::builder(Manager::new(url.parse()?, NoTls));
    let pool = pool.max_size(size as usize).build()?;
    take_connection(&pool).await?;
    Ok(pool)
}

pub fn pool_with_hook(url: &str, hook: Hook) -> Result<Pool> {
    let apply = |hook: Hook| {
        deadpool_postgres::Hook::async_fn(move |client, _| {
            let statement = hook();
            Box::pin(async {
                client.batch_execute(statement.await).await.map_err(HookError::Backend)
            })
        })
    };
    let pool = Pool::builder(Manager::new(url.parse()?, NoTls)).max_size(1);
    Ok(pool.post_create(apply(hook.clone())).post_recycle(apply(hook)).build()?)
}

pub async fn take_connection(pool: &Pool) -> Result<impl Send + use<>> {
    Ok(pool.get().await?)
}

pub async fn close(pool: Pool) {
    pool.close();
}

async fn query_on(client: &Client, text: &str, values: &[i64]) -> Result<i64> {
    let values = Vec::from_iter(values.iter().map(|it| (it as _, Type::INT8)));
    let rows = client.query_typed(text, &values).await?;
    Ok(rows.first().map_or(0, |row| row.get("value")))
}

pub async fn query(tx: &mut Connection, text: &'static str, values: &[i64]) -> Result<i64> {
    query_on(tx, text, values).await
}

pub async fn read(pool: &Pool, text: &'static str, id: i64) -> Result<i64> {
    let client = pool.get().await?;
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

/// `Client::transaction` needs `&mut Client`. If the connection lent one, this would be ambiguous.
const _: fn() = || {
    trait LendsNoMut<Reason> {
        fn check() {}
    }
    impl<T> LendsNoMut<()> for T {}
    impl<T: std::ops::DerefMut> LendsNoMut<bool> for T {}
    <Connection as LendsNoMut<_>>::check();
};
