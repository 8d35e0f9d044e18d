//! Latencies, errors and counts of the fleet's calls.

use std::collections::{BTreeMap, BTreeSet};
use std::mem;
use std::time::Duration;

use lockwright::{LoadError, LockError};
use tokio::time::Instant;

/// A fleet has not recovered while a call takes longer than this.
const SLOW: Duration = Duration::from_secs(1);

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Work {
    Lookup,
    Write,
    Job,
    Nested,
}

impl Work {
    pub const ALL: [Self; 4] = [Self::Lookup, Self::Write, Self::Job, Self::Nested];
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, thiserror::Error)]
pub enum Failure {
    #[error("timed out")]
    TimedOut,
    #[error("unavailable")]
    Unavailable,
    #[error("interrupted")]
    Interrupted,
    #[error("refused")]
    Refused,
    #[error("{0:?}")]
    Other(String),
}

impl From<LockError> for Failure {
    fn from(error: LockError) -> Self {
        match error {
            LockError::TimedOut { .. } => Self::TimedOut,
            LockError::Unavailable(_) => Self::Unavailable,
            LockError::Lost | LockError::Interrupted { .. } => Self::Interrupted,
            LockError::Refused(_) => Self::Refused,
            other => Self::Other(other.to_string()),
        }
    }
}

impl From<LoadError<Self>> for Failure {
    fn from(error: LoadError<Self>) -> Self {
        match error {
            LoadError::Lock(error) => error.into(),
            other => Self::Other(other.to_string()),
        }
    }
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Call {
    /// Latency counts from here, so that it includes any delay in starting the call.
    pub due: Instant,
    pub number: u64,
    pub work: Work,
}

#[derive(Clone, Copy, Default)]
pub struct Lookups {
    pub served: usize,
    /// Those among them that ran no load.
    pub hits: usize,
}

impl Lookups {
    pub fn hit_ratio_since(self, earlier: Self) -> f64 {
        (self.hits - earlier.hits) as f64 / (self.served - earlier.served).max(1) as f64
    }
}

/// What has ended during one event.
#[derive(Default)]
pub struct Tally {
    /// Of failed calls too.
    pub latencies: BTreeMap<Work, Vec<Duration>>,
    pub failures: BTreeMap<Failure, usize>,
    pub lookups: Lookups,
    pub lost_locks: usize,
}

#[derive(Default)]
pub struct Recorder {
    pub tally: Tally,
    pending: BTreeSet<Call>,
    troubled_at: Option<Instant>,
}

impl Recorder {
    pub fn on_start(&mut self, call: Call) {
        self.pending.insert(call);
    }

    pub fn on_end(&mut self, call: Call) {
        self.pending.remove(&call);
        let latency = call.due.elapsed();
        self.tally.latencies.entry(call.work).or_default().push(latency);
        if latency > SLOW {
            self.troubled_at = Some(Instant::now());
        }
    }

    pub fn on_failure(&mut self, failure: Failure) {
        *self.tally.failures.entry(failure).or_default() += 1;
        self.troubled_at = Some(Instant::now());
    }

    pub fn on_lost_lock(&mut self) {
        self.tally.lost_locks += 1;
        self.troubled_at = Some(Instant::now());
    }

    /// Returns the last time at which a call was slow or failed, or a lock was lost.
    pub fn troubled_at(&self) -> Option<Instant> {
        let is_stuck = self.pending.first().is_some_and(|call| call.due.elapsed() > SLOW);
        is_stuck.then(Instant::now).or(self.troubled_at)
    }

    /// Starts a new tally, and returns the last. Calls that are stuck count with their time so far.
    pub fn take(&mut self) -> Tally {
        let mut tally = mem::take(&mut self.tally);
        for call in self.pending.iter().take_while(|call| call.due.elapsed() > SLOW) {
            tally.latencies.entry(call.work).or_default().push(call.due.elapsed());
        }
        tally
    }
}
