//! The logs and the counter of one job runner.

use std::fmt::Display;
use std::mem;
use std::sync::Mutex;

use tracing::{info, warn};

use super::throttled::Throttle;
use super::{TARGET, slot_record_in_future};
use crate::sync::MutexExt;

/// Throttles each kind of warning, because a job can run many times a second.
pub struct JobLog {
    lock: String,
    throttles: Mutex<Throttles>,
}

#[derive(Default)]
struct Throttles {
    failures: Throttle,
    unlogged_failures: u64,
    overruns: Throttle,
    future_records: Throttle,
    has_logged_no_next_time: bool,
}

impl JobLog {
    pub fn new(lock: String) -> Self {
        // An alert on an increase misses the first failure unless the series starts at zero.
        #[cfg(feature = "metrics")]
        for outcome in ["succeeded", "failed"] {
            metrics::counter!("lockwright_jobs_total", "outcome" => outcome).increment(0);
        }
        let throttles = Mutex::default();
        Self { lock, throttles }
    }

    pub fn count_success(&self) {
        #[cfg(feature = "metrics")]
        metrics::counter!("lockwright_jobs_total", "outcome" => "succeeded").increment(1);
    }

    pub fn slot_completed(&self, slot: &impl Display) {
        info!(target: TARGET, lock = self.lock, %slot, "the job has succeeded");
    }

    pub fn waits_for_first_time(&self, slot: &impl Display) {
        info!(target: TARGET, lock = self.lock, %slot, "the job waits for its first time");
    }

    /// Logs once, until the schedule [has a next time](Self::has_next_time) again.
    pub fn has_no_next_time(&self) {
        if !mem::replace(
            &mut self.throttles.lock_unpoisoned().has_logged_no_next_time,
            true,
        ) {
            info!(target: TARGET, lock = self.lock, "the schedule has no next time, so the job waits until it has one");
        }
    }

    pub fn has_next_time(&self) {
        self.throttles.lock_unpoisoned().has_logged_no_next_time = false;
    }

    pub fn failed(&self, failure: &impl Display) {
        #[cfg(feature = "metrics")]
        metrics::counter!("lockwright_jobs_total", "outcome" => "failed").increment(1);
        let mut throttles = self.throttles.lock_unpoisoned();
        throttles.unlogged_failures += 1;
        if throttles.failures.admit() {
            let (lock, count) = (&self.lock, mem::take(&mut throttles.unlogged_failures));
            drop(throttles);
            warn!(target: TARGET, lock, %failure, count, "the job has not completed, and will be retried");
        }
    }

    pub fn left_to_another_host(&self, failure: &impl Display) {
        let lock = &self.lock;
        info!(target: TARGET, lock, %failure, "the client is closing, so the job is left to another host");
    }

    pub fn overran(&self, slot: &impl Display) {
        if self.throttles.lock_unpoisoned().overruns.admit() {
            warn!(target: TARGET, lock = self.lock, %slot, "the job is still running at its next time");
        }
    }

    pub fn record_in_future(
        &self,
        slot: &impl Display,
        recorded: &impl Display,
        now: &impl Display,
    ) {
        if self.throttles.lock_unpoisoned().future_records.admit() {
            slot_record_in_future(&self.lock, slot, recorded, now);
        }
    }
}
