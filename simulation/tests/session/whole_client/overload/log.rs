//! Runs operations without waiting for them, and records how each one ends.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::time::{Instant, timeout};

use crate::fleet::Outcome;

#[derive(Clone, Default)]
pub struct Log(Arc<Mutex<Vec<Record>>>);

#[derive(Clone)]
pub struct Record {
    began: Instant,
    ended: Option<Instant>,
    /// `None` while it runs, or if its caller has given up.
    pub outcome: Option<Outcome>,
}

impl Log {
    pub fn spawn(
        &self,
        caller_timeout: Option<Duration>,
        operation: impl Future<Output = Outcome> + Send + 'static,
    ) {
        let mut records = self.0.lock().unwrap();
        let (log, index) = (self.clone(), records.len());
        records.push(Record {
            began: Instant::now(),
            ended: None,
            outcome: None,
        });
        tokio::spawn(async move {
            let outcome = match caller_timeout {
                Some(limit) => timeout(limit, operation).await.ok(),
                None => Some(operation.await),
            };
            let record = &mut log.0.lock().unwrap()[index];
            (record.ended, record.outcome) = (Some(Instant::now()), outcome);
        });
    }

    pub fn records(&self) -> Vec<Record> {
        self.0.lock().unwrap().clone()
    }
}

impl Record {
    /// Returns when it ended, or the current time.
    pub fn ran_until(&self) -> Instant {
        self.ended.unwrap_or_else(Instant::now)
    }

    pub fn wait(&self) -> Duration {
        self.ran_until() - self.began
    }

    pub fn has_failed(&self) -> bool {
        self.ended.is_some() && self.outcome != Some(Ok(()))
    }
}
