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
}

/// The course of one partition.
pub struct Timeline {
    pub shape: Shape,
    /// Before the first cut.
    pub began: Timestamp,
    /// After the last cut. A link that flaps has several.
    pub cut: Timestamp,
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
            cut,
            failover: None,
            healed: cut,
            repaired: cut,
            has_new_primary: false,
        }
    }

    /// Returns the window of a primary that grants locks for up to `limit` after it was cut off.
    fn split_brain(&self, limit: Option<Duration>) -> Option<SplitBrain> {
        let reachable = match self.failover {
            Some(failover) if self.shape == Shape::Bridge => failover,
            Some(_) => self.healed,
            // An election that was under way has ended after the heal.
            None => self.repaired,
        };
        self.split_brain_until(reachable, limit)
    }

    /// The same, if clients can reach the new primary from that time on.
    fn split_brain_until(
        &self,
        reachable: Timestamp,
        limit: Option<Duration>,
    ) -> Option<SplitBrain> {
        let (start, moved) = (self.began - REPLICATION_LAG, reachable + REACTION);
        self.has_new_primary.then(|| SplitBrain {
            grants: start..limit.map_or(moved, |limit| moved.min(self.cut + limit)),
            stale_reads: start..moved,
        })
    }
}
