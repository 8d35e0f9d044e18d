//! Finds the locks that are stuck, for `ls` and the dashboard.
//!
//! Start with [`Analyzer::analyze`]. [`deadlock`] and [`nested_waits`] find cycles in one scan, and
//! [`leases`] compares consecutive scans. [`standbys`] then tells a running scheduled job from a
//! stalled queue.

use std::collections::{BTreeSet, HashSet};
use std::time::{Duration, SystemTime};

use lockwright::cli_support::{MIN_CYCLE_TIME, Scan};
use lockwright::{LockInfo, TicketInfo};
use serde::Serialize;

pub use self::deadlock::{Actor, Deadlock};
use self::leases::Leases;
pub use self::standbys::find_standbys;
use crate::{caches, holders};

mod deadlock;
mod leases;
mod nested_waits;
mod standbys;
#[cfg(test)]
mod tests;

/// A queue that stands behind the same holder for this long is worth a look.
const STALLED_AFTER: Duration = Duration::from_secs(60);

/// Limits a read that only adds detail. Its key can be on a shard that is down.
pub const OPTIONAL_READ_TIMEOUT: Duration = Duration::from_secs(2);

/// From the most serious. The names are JSON values.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Status {
    Deadlock,
    Unresponsive,
    Stalled,
}

/// A lock and its diagnosis. The field names are JSON keys.
#[derive(Clone, Serialize)]
pub struct Report {
    #[serde(flatten)]
    pub lock: LockInfo,
    pub status: Option<Status>,
    /// The cache that the lock is an entry of.
    pub cache: Option<String>,
    /// Whether the holder runs a scheduled job, for which the waiters stand by. It then has no `status`.
    pub has_standbys: bool,
}

impl Report {
    /// Returns the holder, if it excludes all others and its client is still using the lock.
    pub fn sole_holder(&self) -> Option<&TicketInfo> {
        let [holder] = &self.lock.holders[..] else {
            return None;
        };
        let is_exclusive = self.lock.permits == 1 && !holder.is_read;
        (is_exclusive && is_renewed(&self.lock, holder)).then_some(holder)
    }
}

#[derive(Default)]
pub struct Analysis {
    pub reports: Vec<Report>,
    /// The oldest first.
    pub deadlocks: Vec<Deadlock>,
}

/// Remembers what a single scan cannot show.
#[derive(Default)]
pub struct Analyzer {
    leases: Leases,
}

impl Analyzer {
    pub fn analyze(&mut self, scan: Scan, now: SystemTime) -> Analysis {
        self.leases.observe(&scan.locks);
        let deadlocks = find_deadlocks(&scan, now);
        let steps = deadlocks.iter().flat_map(|deadlock| &deadlock.cycle);
        let deadlocked: HashSet<_> = steps.map(|step| step.waits_for.as_str()).collect();
        let diagnose = |lock: LockInfo| {
            let status = if deadlocked.contains(lock.name.as_str()) {
                Some(Status::Deadlock)
            } else if lock.holders.iter().any(|it| self.leases.is_overdue(&lock, it)) {
                Some(Status::Unresponsive)
            } else {
                (!lock.is_paused && is_stalled(&lock, now)).then_some(Status::Stalled)
            };
            let cache = lock.holders.iter().find_map(|holder| caches::cache_of(&lock, holder));
            Report {
                cache: cache.map(str::to_owned),
                has_standbys: false,
                status,
                lock,
            }
        };
        Analysis {
            reports: scan.locks.into_iter().map(diagnose).collect(),
            deadlocks,
        }
    }
}

/// A cycle can show both in the queues and in the reports of its calls.
fn find_deadlocks(scan: &Scan, now: SystemTime) -> Vec<Deadlock> {
    let mut deadlocks = deadlock::find(&scan.locks, now);
    deadlocks.extend(nested_waits::find(scan));
    let mut seen = HashSet::new();
    deadlocks.retain(|it| {
        seen.insert(BTreeSet::from_iter(
            it.cycle.iter().map(|step| step.holds.clone()),
        ))
    });
    deadlocks.sort_by_key(|deadlock| deadlock.since);
    deadlocks
}

/// Returns whether a hold is old enough for a call to have reported a wait within it.
pub fn may_have_nested_wait(lock: &LockInfo, now: SystemTime) -> bool {
    let is_old = |holder: &TicketInfo| elapsed(holder.since, now) >= MIN_CYCLE_TIME;
    lock.holders.iter().any(|holder| is_renewed(lock, holder) && is_old(holder))
}

/// Returns the holders that block waiters and, if their lease is `usual_lease`, have missed a
/// renewal. Further scans tell whether they have, or only use a shorter lease.
pub fn suspects(
    reports: &[Report],
    usual_lease: Duration,
    now: SystemTime,
) -> impl Iterator<Item = &TicketInfo> {
    let is_suspect = move |lock, holder: &TicketInfo| {
        let longest_lease = |left| usual_lease.min(elapsed(holder.since, now) + left);
        is_renewed(lock, holder) && holder.left.is_some_and(|it| it < longest_lease(it) / 2)
    };
    let is_open = |report: &&Report| {
        !report.lock.waiters.is_empty() && matches!(report.status, None | Some(Status::Stalled))
    };
    let locks = reports.iter().filter(is_open).map(|report| &report.lock);
    locks.flat_map(move |lock| lock.holders.iter().filter(move |it| is_suspect(lock, it)))
}

fn is_stalled(lock: &LockInfo, now: SystemTime) -> bool {
    let first_wait = lock.waiters.iter().map(|waiter| waiter.since).min();
    first_wait.is_some_and(|since| elapsed(since.max(last_grant(lock)), now) >= STALLED_AFTER)
}

/// Returns whether a running client renews the hold and decides when it ends.
fn is_renewed(lock: &LockInfo, holder: &TicketInfo) -> bool {
    !holders::is_kept(holder) && caches::cache_of(lock, holder).is_none()
}

fn last_grant(lock: &LockInfo) -> SystemTime {
    let grants = lock.holders.iter().map(|holder| holder.since);
    grants.max().unwrap_or(SystemTime::UNIX_EPOCH)
}

fn elapsed(since: SystemTime, now: SystemTime) -> Duration {
    now.duration_since(since).unwrap_or_default()
}
