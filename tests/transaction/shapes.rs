//! Ways to write the call that must compile, also under `tokio::spawn` and axum.
//!
//! rustc can fail to prove that a future with an async closure is `Send`, depending on the details of
//! the signature. None of this code runs.
#![allow(dead_code, reason = "compiling it is the test")]

use std::error::Error;
use std::rc::Rc;
use std::sync::Arc;

use anyhow::Result;
use futures_util::future::{BoxFuture, try_join_all};
use futures_util::{StreamExt, TryStreamExt, stream};
use lockwright::sql::FencedPool;
use lockwright::{Client, Guard, Lock, LockError};
use sqlx::{PgConnection, PgExecutor, PgPool, PgTransaction, query, query_scalar};

struct App {
    client: Client,
    lock: Lock,
    pool: PgPool,
    seen: Vec<i64>,
    store: Box<dyn Store>,
}

#[derive(Debug, thiserror::Error)]
enum AppError {
    #[error(transparent)]
    Lock(#[from] LockError),
    #[error(transparent)]
    Database(#[from] sqlx::Error),
}

#[async_trait::async_trait]
trait Store: Send + Sync {
    async fn save(&self, name: &str) -> Result<()>;
}

#[async_trait::async_trait]
impl Store for App {
    async fn save(&self, name: &str) -> Result<()> {
        self.lock
            .transaction(&self.pool, async |tx| on_connection(tx, name).await)
            .await
    }
}

async fn on_connection(tx: &mut PgConnection, name: &str) -> Result<()> {
    query("").bind(name).execute(tx).await?;
    Ok(())
}

async fn on_transaction(tx: &mut PgTransaction<'_>) -> Result<()> {
    on_executor(&mut **tx).await
}

async fn on_executor(tx: impl PgExecutor<'_>) -> Result<()> {
    query("").execute(tx).await?;
    Ok(())
}

impl App {
    async fn borrows(&self, name: &str, ids: &[i64]) -> Result<()> {
        let write = self.client.lock(name).transaction(&self.pool, async |tx| {
            for id in ids.iter().chain(&self.seen) {
                query("").bind(name).bind(id).execute(&mut **tx).await?;
            }
            Ok(())
        });
        write.await
    }

    async fn mutates(&mut self) -> Result<(), AppError> {
        let write = self.lock.transaction(&self.pool, async |tx| {
            self.seen.push(query_scalar("").fetch_one(&mut **tx).await?);
            Ok(())
        });
        write.await
    }

    async fn returns_a_borrow<'a>(&self, name: &'a str) -> Result<&'a str> {
        self.lock.transaction(&self.pool, async move |_| Ok(name)).await
    }

    async fn calls_functions(&self, name: &str) -> Result<()> {
        let write = self.lock.transaction(&self.pool, async |tx| {
            on_connection(tx, name).await?;
            on_transaction(tx).await?;
            self.store.save(name).await?;
            on_executor(&mut **tx).await
        });
        write.await
    }

    async fn passes_a_function(&self) -> Result<()> {
        self.lock.transaction(&self.pool, on_transaction).await
    }

    async fn binds_the_work_first(&self, name: &str) -> Result<()> {
        let work = async |tx: &mut PgTransaction<'_>| on_connection(tx, name).await;
        self.lock.transaction(&self.pool, work).await
    }

    async fn streams_rows(&self) -> Result<(), Box<dyn Error + Send + Sync>> {
        let read = self.lock.transaction(&self.pool, async |tx| {
            let mut rows = query("").fetch(&mut **tx);
            while rows.try_next().await?.is_some() {}
            Ok(())
        });
        read.await
    }

    async fn level(&self, tx: &mut PgConnection, depth: u32) -> Result<()> {
        let level = async |_| match depth {
            0 => on_connection(tx, "").await,
            _ => Box::pin(self.level(tx, depth - 1)).await,
        };
        self.lock.call(level).await
    }

    async fn recurses(&self) -> Result<()> {
        self.lock.transaction(&self.pool, async |tx| self.level(tx, 3).await).await
    }

    fn commits_at_each_level<'a>(&'a self, name: &'a str) -> BoxFuture<'a, Result<()>> {
        Box::pin(self.lock.call(async move |_| {
            self.lock
                .transaction(&self.pool, async |tx| on_connection(tx, name).await)
                .await?;
            self.commits_at_each_level(&name[1..]).await
        }))
    }

    async fn uses_a_guard(&self, name: &str) -> Result<()> {
        let guard = self.lock.lock().await?;
        guard.transaction(&self.pool, async |tx| on_connection(tx, name).await).await
    }

    async fn joins(&self, names: &[String]) -> Result<()> {
        let writes = names.iter().map(|name| {
            let lock = self.client.lock(name);
            lock.transaction(&self.pool, async move |tx| on_connection(tx, name).await)
        });
        try_join_all(writes).await.map(drop)
    }

    async fn buffers(&self) -> Result<()> {
        let write = |_| self.lock.transaction(&self.pool, async |tx| self.level(tx, 0).await);
        stream::iter(0..9).map(write).buffer_unordered(3).try_collect().await
    }

    async fn wrapper<T>(
        &self,
        work: impl AsyncFnOnce(&mut PgConnection) -> Result<T>,
    ) -> Result<T> {
        self.lock.transaction(&self.pool, async |tx| work(tx).await).await
    }

    async fn uses_a_wrapper(&self, name: &str) -> Result<()> {
        self.wrapper(async |tx| on_connection(tx, name).await).await
    }

    async fn retries(&self, name: &str) -> Result<()> {
        let work = async |tx: &mut PgTransaction<'_>| on_connection(tx, name).await;
        while self.lock.transaction(&self.pool, work).await.is_err() {}
        Ok(())
    }

    async fn is_not_send(&self, name: Rc<str>) -> Result<()> {
        self.lock
            .transaction(&self.pool, async |tx| on_connection(tx, &name).await)
            .await
    }
}

fn each_can_be_spawned(mut app: App) {
    tokio::spawn(async move {
        app.borrows("", &[]).await?;
        app.mutates().await?;
        app.returns_a_borrow("").await?;
        app.calls_functions("").await?;
        app.passes_a_function().await?;
        app.binds_the_work_first("").await?;
        app.streams_rows().await.map_err(anyhow::Error::from_boxed)?;
        app.recurses().await?;
        app.uses_a_guard("").await?;
        app.joins(&[]).await?;
        app.buffers().await?;
        app.uses_a_wrapper("").await?;
        app.retries("").await
    });
}

fn neither_future_borrows_the_pool(lock: &Lock, guard: Guard, pool: &Arc<FencedPool<PgPool>>) {
    tokio::spawn(lock.transaction(pool, on_transaction));
    tokio::spawn(guard.transaction(pool, on_transaction));
}

/// The library's `cli` feature brings axum.
#[cfg(feature = "cli")]
fn router() -> axum::Router<Arc<App>> {
    use axum::extract::{Path, State};

    async fn handler(State(app): State<Arc<App>>, Path(name): Path<String>) -> String {
        let write = app.lock.transaction(&app.pool, async |tx| on_connection(tx, &name).await);
        format!("{:?}", write.await)
    }
    axum::Router::new().route("/{name}", axum::routing::put(handler))
}
