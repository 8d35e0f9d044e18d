//! Measures what each partition has cost, and sums that up for a run.

use std::fmt;
use std::ops::Range;
use std::time::Duration;

use super::plan::{FAR_WORKER, NEAR_WORKER};
use super::sites::Timeline;
use crate::history::{Actor, History, Timestamp};
use crate::workload::PROBE_TASK;

/// The times without locks around one partition.
pub struct Outage {
    /// The longest that the worker beside the old primary went without a grant.
    pub near: Duration,
    /// The same for a worker on the other side.
    pub far: Duration,
    /// From the failover until that worker's next grant.
    pub after_failover: Option<Duration>,
    /// From the heal until both have had a grant. This includes the repair of the servers.
    pub after_heal: Duration,
    /// The same from the end of that repair.
    pub after_repair: Duration,
}

impl Outage {
    pub fn measure(history: &History, timeline: &Timeline, end: Timestamp) -> Self {
        let delay = |worker, from| grants(history, worker, from..end).next().unwrap_or(end) - from;
        let slowest = |from| delay(NEAR_WORKER, from).max(delay(FAR_WORKER, from));
        let longest_gap = |worker| {
            let times = grants(history, worker, timeline.began..end);
            let times: Vec<_> = [timeline.began].into_iter().chain(times).collect();
            times
                .windows(2)
                .map(|pair| pair[1] - pair[0])
                .max()
                .unwrap_or(end - timeline.began)
        };
        Self {
            near: longest_gap(NEAR_WORKER),
            far: longest_gap(FAR_WORKER),
            after_failover: timeline.failover.map(|at| delay(FAR_WORKER, at)),
            after_heal: slowest(timeline.healed),
            after_repair: slowest(timeline.repaired),
        }
    }
}

/// Returns when a worker has acquired the lock that no other uses.
pub fn grants(
    history: &History,
    worker: usize,
    during: Range<Timestamp>,
) -> impl Iterator<Item = Timestamp> {
    let probe = Actor {
        worker,
        task: PROBE_TASK,
    };
    let holds = history.holds_during(during).filter(move |hold| hold.actor == probe);
    holds.map(|hold| hold.acquired_at)
}

impl fmt::Display for Outage {
    fn fmt(&self, f: &mut fmt::Formatter) -> fmt::Result {
        write!(
            f,
            "no grant for {:.1?} near and {:.1?} far; next grant {:.1?} after the failover, \
             {:.1?} after the heal, {:.1?} after the repair",
            self.near, self.far, self.after_failover, self.after_heal, self.after_repair
        )
    }
}

/// Returns the median and the maximum.
pub fn summarize(times: impl Iterator<Item = Duration>) -> String {
    let mut times: Vec<_> = times.collect();
    times.sort();
    match times.last() {
        Some(max) => format!("median {:.1?}, at most {max:.1?}", times[times.len() / 2]),
        None => "not measured".to_owned(),
    }
}
