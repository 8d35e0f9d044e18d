//! Warnings whose cause can recur many times a second.

use std::collections::{BTreeSet, HashMap};
use std::fmt::Display;
use std::sync::Mutex;
use std::time::Duration;

use tracing::warn;

use super::{DeadlockCause, TARGET, possible_deadlock};
use crate::sync::MutexExt;

/// The shortest time between two warnings of one kind.
pub const WARNING_INTERVAL: Duration = Duration::from_secs(10);

/// Reports the work that one client skips because of a cache, and limits how often it checks for that.
#[derive(Default)]
pub struct SkipLog(Mutex<Option<CheckedNames>>);

struct CheckedNames {
    since: tokio::time::Instant,
    names: BTreeSet<String>,
}

impl SkipLog {
    const INTERVAL: Duration = Duration::from_secs(60);
    const NAMES_PER_INTERVAL: usize = 64;

    /// Returns whether to look up the holders of `lock`, and if so counts that check.
    pub fn start_check(&self, lock: &str) -> bool {
        let mut checked = self.0.lock_unpoisoned();
        checked.take_if(|it| it.since.elapsed() >= Self::INTERVAL);
        let CheckedNames { names, .. } = checked.get_or_insert_with(|| CheckedNames {
            since: tokio::time::Instant::now(),
            names: BTreeSet::new(),
        });
        names.len() < Self::NAMES_PER_INTERVAL
            && !names.contains(lock)
            && names.insert(lock.to_owned())
    }

    pub fn held_by_cache(lock: &str, holder: &str) {
        warn!(
            target: TARGET,
            lock,
            holder,
            "try_call has skipped its work, because a cache holds this name for one of its keys \
             (rename the lock, or use call to make the cache release it)"
        );
    }
}

/// Reports the possible deadlocks on one lock, whose waiters would all log the same line.
#[derive(Default)]
pub struct DeadlockLog(Mutex<HashMap<DeadlockCause, Throttle>>);

impl DeadlockLog {
    pub fn suspected(&self, lock: &str, cause: DeadlockCause) {
        self.log(lock, None, cause);
    }

    /// Reports that the wait for `lock`, within `held`, is part of a cycle.
    pub fn found_cycle(&self, lock: &str, held: &str) {
        self.log(lock, Some(held), DeadlockCause::LockOrder);
    }

    fn log(&self, lock: &str, held: Option<&str>, cause: DeadlockCause) {
        if self.0.lock_unpoisoned().entry(cause).or_default().admit() {
            possible_deadlock(lock, held, cause);
        }
    }
}

/// Aggregates one client's failed renewals and releases, which an outage causes for every hold.
#[derive(Default)]
pub struct FailureLog {
    renewals: Mutex<Failures>,
    releases: Mutex<Failures>,
}

/// Aggregates the failed refreshes of one cache.
#[derive(Default)]
pub struct RefreshLog(Mutex<Failures>);

/// Admits one warning per [`WARNING_INTERVAL`].
#[derive(Default)]
pub(super) struct Throttle {
    logged_at: Option<tokio::time::Instant>,
}

#[derive(Default)]
struct Failures {
    throttle: Throttle,
    unlogged: Option<Summary>,
}

/// The first of `count` failures.
struct Summary {
    lock: String,
    failure: String,
    count: u64,
}

impl FailureLog {
    /// `name` returns what to call `lock` in the warning, and is called only if one is due.
    pub fn renewal_failed(
        &self,
        lock: &str,
        name: impl FnOnce() -> String,
        failure: &impl Display,
    ) {
        #[cfg(feature = "metrics")]
        metrics::counter!("lockwright_late_renewals_total").increment(1);
        // Never logged later, when the lock may have been lost. The next warning has the count.
        let mut renewals = self.renewals.lock_unpoisoned();
        renewals.add(lock, failure);
        let summary = renewals.take_due();
        drop(renewals);
        if let Some(Summary { count, .. }) = summary {
            warn!(target: TARGET, lock = name(), %failure, count, "lease renewal failed; retrying");
        }
    }

    pub fn release_failed(&self, lock: &str, failure: &impl Display) {
        self.releases.lock_unpoisoned().add(lock, failure);
        self.flush();
    }

    /// Forgets the failed releases that were held back. Their warning would suggest a new outage.
    pub fn reconnected(&self) {
        self.releases.lock_unpoisoned().unlogged = None;
    }

    /// Logs the failed releases if that is due. The watchdog calls this, so that the last appear too.
    pub fn flush(&self) {
        let releases = self.releases.lock_unpoisoned().take_due();
        if let Some(summary) = releases {
            let (lock, failure, count) = (&*summary.lock, &summary.failure, summary.count);
            warn!(target: TARGET, lock, %failure, count, "lock release failed; retrying until the lease ends");
        }
    }
}

impl RefreshLog {
    pub fn failed(&self, lock: &str, failure: &dyn Display) {
        let mut failures = self.0.lock_unpoisoned();
        failures.add(lock, &failure);
        let summary = failures.take_due();
        drop(failures);
        if let Some(Summary { count, .. }) = summary {
            warn!(target: TARGET, lock, %failure, count, "a cache's refresh failed, and is retried after a pause");
        }
    }
}

impl Throttle {
    /// Returns whether a warning is due, and if so starts the next interval.
    pub fn admit(&mut self) -> bool {
        let is_due = self.logged_at.is_none_or(|at| at.elapsed() >= WARNING_INTERVAL);
        if is_due {
            self.logged_at = Some(tokio::time::Instant::now());
        }
        is_due
    }
}

impl Failures {
    fn add(&mut self, lock: &str, failure: &impl Display) {
        let summary = self.unlogged.get_or_insert_with(|| Summary {
            lock: lock.to_owned(),
            failure: failure.to_string(),
            count: 0,
        });
        summary.count += 1;
    }

    fn take_due(&mut self) -> Option<Summary> {
        self.unlogged.take_if(|_| self.throttle.admit())
    }
}
