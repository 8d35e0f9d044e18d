//! The deployments that are partitioned, and what the manual promises for each.

pub mod cluster;
#[cfg(feature = "mysql")]
pub mod mysql;
#[cfg(feature = "postgres")]
pub mod postgres;
pub mod proxy;
mod redis;
pub mod redlock;
pub mod sentinel;
#[cfg(any(feature = "mysql", feature = "postgres"))]
pub mod sql;

use std::ops::Range;
use std::time::Duration;

use fastrand::Rng;

use super::host::Host;
use super::namespace::Link;
use super::plan::{Shape, Sides};
use crate::history::{SplitBrain, Timestamp, now};
use crate::workload::Workload;

/// How soon a client uses a new primary that it can reach.
pub const REACTION: Duration = Duration::from_secs(5);

/// What was granted this shortly before a partition may not have been replicated.
const REPLICATION_LAG: Duration = Duration::from_secs(1);

/// How long a Redis primary that has been replaced can still grant locks.
const CONFIRMED_FOR: Duration = Duration::from_secs(4);

pub trait Site {
    const WORKLOAD: Workload = Workload::FULL;

    fn url(&self) -> String;

    /// Returns the server that stores the staged locks.
    fn primary(&self) -> Host;

    /// Chooses the servers to cut off.
    fn sides(&self, rng: &mut Rng) -> Sides;

    fn links(&self, shape: Shape, sides: &Sides) -> Vec<Link> {
        shape.links(sides)
    }

    /// Returns when the far side has a primary.
    async fn fail_over(&mut self, sides: &Sides);

    /// Returns when all servers agree again after a heal, and can tolerate the next partition.
    async fn repair(&mut self, sides: &Sides);

    fn promise(&self, sides: &Sides, timeline: &Timeline) -> Promise;
}

pub struct Promise {
    /// Whether the far workers get locks after the failover, without waiting for the heal.
    pub serves_far_side: bool,
    /// When the guarantees do not hold.
    pub window: Option<SplitBrain>,
    /// When a completed slot may be forgotten, although all other guarantees hold.
    pub lost_records: Option<Range<Timestamp>>,
}

/// The course of one partition.
pub struct Timeline {
    pub shape: Shape,
    /// Before the first cut.
    pub began: Timestamp,
    /// Unless the partition was healed first.
    pub failover: Option<Timestamp>,
    pub healed: Timestamp,
    pub repaired: Timestamp,
    pub has_new_primary: bool,
}

impl Timeline {
    /// Call this just after the last cut.
    pub fn new(shape: Shape, began: Timestamp) -> Self {
        let cut = now();
        Self {
            shape,
            began,
            failover: None,
            healed: cut,
            repaired: cut,
            has_new_primary: false,
        }
    }

    /// Returns when a client that was cut off with a Redis primary can have completed a slot. Behind a
    /// name, new connections confirm that primary until the failover.
    fn lost_records(&self) -> Option<Range<Timestamp>> {
        let end = self.failover.unwrap_or(self.healed) + CONFIRMED_FOR;
        (self.has_new_primary && self.shape != Shape::Bridge)
            .then(|| self.began - REPLICATION_LAG..end)
    }

    /// Returns the window of a primary that grants locks until its clients reach the new one.
    fn split_brain(&self) -> Option<SplitBrain> {
        let reachable = match self.failover {
            Some(failover) if self.shape == Shape::Bridge => failover,
            Some(_) => self.healed,
            // An election that was under way has ended after the heal.
            None => self.repaired,
        };
        let window = self.began - REPLICATION_LAG..reachable + REACTION;
        self.has_new_primary.then(|| SplitBrain {
            grants: window.clone(),
            stale_reads: window,
        })
    }
}
