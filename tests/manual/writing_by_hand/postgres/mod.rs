//! Writes by hand on PostgreSQL, which applications have copied from the page, and the page's
//! sections that suit any database.

mod borrowing;
mod caches;
mod cancelled_begin;
pub mod program;
mod rows;
mod rules;
pub mod seats;

use std::time::Duration;

use anyhow::Result;
use axum::Router;
use axum::extract::{Request, State};
use axum::http::StatusCode;
use axum::middleware::{Next, from_fn_with_state};
use axum::response::IntoResponse;
use deadpool_postgres::{Manager, Pool};
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use lockwright::{Client, Held, KeyedCache, LockError};
use program::{SET_LIMITS, WRITE_LIMIT, fence, mark_shipped, run_oldest, ship};
use seats::log_failure;
use tokio_postgres::Transaction;
use tokio_util::task::TaskTracker;

use super::{Form, begin, finish_writes, invalidate};

fn create_pool(url: &str) -> Result<Pool> {
    Ok(Pool::builder(Manager::new(url.parse()?, tokio_postgres::NoTls)).build()?)
}

/// One process.
#[derive(Clone)]
struct Host {
    client: Client,
    pool: Pool,
    shipped: KeyedCache<i64, bool>,
}

impl Host {
    fn new(client: Client, database_url: &str) -> Result<Self> {
        Ok(Self {
            shipped: client.cache("shipped", 10).keyed(),
            pool: create_pool(database_url)?,
            client,
        })
    }

    async fn connect(locks_url: &str, database_url: &str) -> Result<Self> {
        Self::new(Client::connect(locks_url).await?, database_url)
    }

    /// The job's queue has the name of the plain write's lock.
    fn ship(&self, form: Form, id: i64) -> BoxFuture<'static, Result<()>> {
        let Self {
            client,
            pool,
            shipped,
        } = self.clone();
        match form {
            Form::Plain => async move { ship(&client, pool, id).await }.boxed(),
            Form::Job => {
                let turn = async move |held| run_oldest(pool, shipped, held).await.map(drop);
                client.fair_lock(format!("parcel:{id}")).call_to_completion(turn).boxed()
            }
        }
    }

    async fn is_shipped(&self, id: i64) -> Result<bool> {
        let select = "SELECT shipped FROM parcel WHERE id = $1";
        let load =
            async { anyhow::Ok(self.pool.get().await?.query_one(select, &[&id]).await?.get(0)) };
        Ok(*self.shipped.get(&id, load).await?)
    }
}
