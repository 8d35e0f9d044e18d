//! What the workers observed, and when faults were active.

use std::collections::BTreeMap;
use std::ops::Range;
use std::time::Duration;

use rustix::time::{ClockId, clock_gettime};
use serde::{Deserialize, Serialize};

/// A reading of the monotonic clock, which all processes on a machine share.
pub type Timestamp = Duration;

pub fn now() -> Timestamp {
    clock_gettime(ClockId::Monotonic).try_into().expect("the clock is not negative")
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub struct Actor {
    pub worker: usize,
    pub task: usize,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Mode {
    Exclusive,
    Read,
    Permit { limit: u32 },
}

/// An interval throughout which a guard claimed to hold its locks.
///
/// Both ends err towards a shorter interval, so scheduling delays cannot cause a false overlap.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct Hold {
    pub actor: Actor,
    pub names: Vec<String>,
    pub mode: Mode,
    pub token: i64,
    /// Read after the acquire returned.
    pub acquired_at: Timestamp,
    /// Read before the last call of `is_held` that returned true.
    pub held_at: Timestamp,
    /// When the resource first rejected the token.
    pub rejected_at: Option<Timestamp>,
}

/// A value that a cache returned.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct CachedRead {
    pub actor: Actor,
    /// The name of the key's lock.
    pub name: String,
    /// Read before the lookup.
    pub started_at: Timestamp,
    /// Read within the load that produced the value.
    pub loaded_at: Timestamp,
}

/// A call of `call_once` that has run its work and returned `Ok`.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct CompletedSlot {
    pub actor: Actor,
    pub slot: u64,
    /// Read within the work.
    pub ran_at: Timestamp,
}

/// A partition with two primaries, as the documentation allows it. Its effects can outlast each
/// period by a lease.
#[derive(Clone, Debug)]
pub struct SplitBrain {
    /// While the old primary may grant and renew locks, and record slots.
    pub grants: Range<Timestamp>,
    /// Until every writer has moved to the new primary.
    pub stale_reads: Range<Timestamp>,
}

#[derive(Default)]
pub struct History {
    holds: BTreeMap<(Timestamp, Actor), Hold>,
    pub cached_reads: Vec<CachedRead>,
    pub slots: Vec<CompletedSlot>,
    pub split_brains: Vec<SplitBrain>,
    /// The periods in which a primary has recorded slots that its replicas never received.
    pub lost_records: Vec<Range<Timestamp>>,
    /// The periods in which the backend may have lost data, as its documentation allows.
    pub data_loss: Vec<Range<Timestamp>>,
    /// The fault-free periods, in each of which every task must acquire a lock.
    pub recoveries: Vec<Range<Timestamp>>,
}

impl History {
    /// Adds a hold, or replaces an earlier report of it.
    pub fn record(&mut self, hold: Hold) {
        self.holds.insert((hold.acquired_at, hold.actor), hold);
    }

    /// Returns the holds in order of acquisition.
    pub fn holds(&self) -> impl DoubleEndedIterator<Item = &Hold> {
        self.holds.values()
    }

    /// Returns the holds that were acquired in a period.
    pub fn holds_during(&self, period: Range<Timestamp>) -> impl Iterator<Item = &Hold> {
        let first = Actor { worker: 0, task: 0 };
        self.holds
            .range((period.start, first)..(period.end, first))
            .map(|(_, hold)| hold)
    }

    pub fn latest_hold(&self, actor: Actor) -> Option<&Hold> {
        self.holds().rfind(|hold| hold.actor == actor)
    }
}
