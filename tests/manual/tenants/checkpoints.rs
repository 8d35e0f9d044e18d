//! Pauses a chosen request within its work, and makes it fail there.

use std::collections::HashMap;
use std::sync::Mutex;

use anyhow::{Result, ensure};
use sqlx::PgExecutor;
use support::failures::{Failure, REFUSED_STATEMENT};
use tokio::sync::oneshot;
use tracing::Span;

use super::service::Request;
use crate::parcel::WORK_LIMIT;

/// The requests that are to pause, by their number.
#[derive(Default)]
pub struct Checkpoints(Mutex<HashMap<i64, oneshot::Sender<Resume>>>);

/// Continues a paused request. Drop it to let the work succeed.
pub type Resume = oneshot::Sender<Failure>;

impl Checkpoints {
    /// The result is ready once that request has paused.
    pub fn pause(&self, number: i64) -> oneshot::Receiver<Resume> {
        let (arrive, arrived) = oneshot::channel();
        self.0.lock().unwrap().insert(number, arrive);
        arrived
    }

    /// Called by the work. It also checks that the work's events would belong to its own request.
    pub async fn pass(&self, request: &Request, database: impl PgExecutor<'_>) -> Result<()> {
        let is_in_span = Span::current().id().as_ref() == Some(&request.span);
        ensure!(is_in_span, "the work has left its request's span");

        let Some(arrive) = self.0.lock().unwrap().remove(&request.number) else {
            return Ok(());
        };
        let (resume, resumed) = oneshot::channel();
        ensure!(arrive.send(resume).is_ok(), "the test has ended");
        match resumed.await {
            Ok(Failure::DatabaseRefuses) => {
                Ok(database.execute(REFUSED_STATEMENT).await.map(drop)?)
            }
            Ok(failure) => failure.strike_work(WORK_LIMIT).await,
            Err(_) => Ok(()),
        }
    }
}
