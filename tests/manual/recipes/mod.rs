//! The recipes, in `docs/recipes.md` and in the API reference, mostly in virtual time.

use anyhow::Result;
use futures_util::future::try_join_all;
use lockwright::Client;

mod caches;
pub mod jobs;
pub mod rate;
mod schedules;
pub mod services;
mod slow_fleet;
pub mod triggers;

/// Abbreviates the manual's bounds.
pub trait Job: Future<Output = Result<()>> + Send + 'static {}
impl<F: Future<Output = Result<()>> + Send + 'static> Job for F {}

pub async fn hosts() -> Result<Vec<Client>> {
    let url = format!("memory://{}", fastrand::u64(..));
    Ok(try_join_all((0..3).map(|_| Client::connect(&url).into_future())).await?)
}
