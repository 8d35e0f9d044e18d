//! The sections of the page that suit any database, on PostgreSQL.

mod borrowing;
mod cancelled_begin;
pub mod seats;

use anyhow::{Context, Result, ensure};
use axum::Router;
use axum::extract::{Request, State};
use axum::http::StatusCode;
use axum::middleware::{Next, from_fn_with_state};
use axum::response::IntoResponse;
use deadpool_postgres::{Manager, Pool};
use lockwright::Client;
use seats::log_failure;
use tokio_postgres::Transaction;
use tokio_util::task::TaskTracker;

use super::{begin, finish_writes};
use crate::pages::read;

/// The statements of "By hand on PostgreSQL" in `docs/transaction-reference.md`.
pub struct Statements {
    limits: String,
    fence: String,
}

impl Statements {
    pub fn read() -> Result<Self> {
        let page = read("docs/transaction-reference.md");
        let (_, section) = page.split_once("## By hand on PostgreSQL").context("no section")?;
        let block = section.split("```").find_map(|block| block.strip_prefix("sql\n"));
        let statements = block.context("no SQL")?.trim_end().trim_end_matches(';');
        let (limits, fence) = statements.rsplit_once(';').context("no limits")?;
        Ok(Self {
            limits: limits.to_owned(),
            fence: fence.to_owned(),
        })
    }

    pub async fn fence(&self, transaction: &Transaction<'_>, name: &str, token: i64) -> Result<()> {
        let rows = transaction.execute(&self.fence, &[&name, &token]).await?;
        ensure!(rows == 1, "a later holder of {name} has written");
        Ok(())
    }
}

fn create_pool(url: &str) -> Result<Pool> {
    Ok(Pool::builder(Manager::new(url.parse()?, tokio_postgres::NoTls)).build()?)
}
