//! One schedule for each name and client.
//!
//! A name has one record of completed times, so a run of one schedule would make the other skip its own.
//! Between clients, that cannot be told from a deployment that changes the schedule.

use std::sync::Arc;

use tokio::sync::watch;

use super::JobRunner;
use crate::engine::LockTable;
use crate::error::{LockError, quote};
use crate::locks::Lock;
use crate::sync::MutexExt;

/// Keeps other schedules from using a job's name, until its runner is stopped or this is dropped.
pub struct ReservedName {
    table: Arc<LockTable>,
    name: String,
    is_stopped: watch::Sender<bool>,
}

impl ReservedName {
    pub fn new(lock: &Lock, runner: &JobRunner) -> Result<Self, LockError> {
        let (table, name) = (lock.table(), lock.display_name().to_string());
        let mut schedules = table.schedules.lock_unpoisoned();
        if schedules.get(&name).is_some_and(|is_stopped| !*is_stopped.borrow()) {
            return Err(LockError::Refused(format!(
                "this client already has a schedule for {}, and each would skip the other's runs \
                 (give each its own name, or stop the first)",
                quote(&name)
            )));
        }
        schedules.insert(name.clone(), runner.is_stopped.clone());
        Ok(Self {
            table: table.clone(),
            name,
            is_stopped: runner.is_stopped.clone(),
        })
    }
}

impl Drop for ReservedName {
    fn drop(&mut self) {
        let mut schedules = self.table.schedules.lock_unpoisoned();
        // Another schedule can take the name while the last run of a stopped one ends.
        if schedules.get(&self.name).is_some_and(|it| it.same_channel(&self.is_stopped)) {
            schedules.remove(&self.name);
        }
    }
}
