//! The result of an event, as a row of a Markdown table, and the verdict on it.
//!
//! | Column | Meaning |
//! |---|---|
//! | Latencies | From when a call was due, which adds up to a millisecond. Failed calls count too |
//! | Hits | The share of successful lookups that ran no load |
//! | Lost locks | Of those held throughout. A call that loses its lock is an error, `interrupted` |
//! | Stale reads | Lookups that missed a write or a clear which had returned before they began |
//! | Overlaps | Jobs and nested calls whose token was not the highest from start to end |
//! | Cause | How long the cause lasted |
//! | Recovery | From then until the last call that failed or took over a second |
//! | Server CPU | Of all servers, over the whole event |
//! | Client CPU | Of all clients, in the same time |
//!
//! After `refill`, the recovery also lasts until 90% of lookups hit. An event ends 3 s after the recovery,
//! or once the servers have worked off their backlog.
//!
//! If the two CPU times add up to all cores, the row measures the machine. If the clients' shared runtime
//! falls seconds behind, as with `--clients 500 --surge 20000` on two cores, they lose locks.

use std::fmt;
use std::time::Duration;

use crate::checker::Findings;
use crate::event::Event;
use crate::recorder::{Lookups, Tally, Work};

pub const HEADER: &str = "\
Latencies are the median / 99th percentile / maximum, in milliseconds.

| Event | Lookups | Writes | Jobs | Nested | Hits | Errors | Lost locks | Stale reads | Overlaps \
| Cause | Recovery | Server CPU | Client CPU |
|---|---|---|---|---|---|---|---|---|---|---|---|---|---|";

pub struct Row {
    pub event: Event,
    pub cause: Duration,
    /// Counts from the end of the cause. `None` if the fleet did not recover.
    pub recovery: Option<Duration>,
    /// The time that the other figures cover.
    pub length: Duration,
    pub server_cpu: Duration,
    pub client_cpu: Duration,
    pub findings: Findings,
    pub tally: Tally,
}

impl Row {
    pub fn violations(&self) -> Vec<String> {
        let event = self.event.name();
        let mut violations = Vec::new();
        for (what, count) in [
            ("stale reads", self.findings.stale_reads),
            ("overlaps", self.findings.overlaps),
            ("lost locks", self.tally.lost_locks),
        ] {
            // The guarantees hold only while the server keeps its data.
            if count > 0 && self.event != Event::Wipe {
                violations.push(format!("{what} in `{event}`: {count}"));
            }
        }
        if self.recovery.is_none() {
            violations.push(format!("no recovery from `{event}`"));
        }
        violations
    }

    fn latencies(&self, work: Work) -> String {
        let Some(mut sorted) = self.tally.latencies.get(&work).cloned() else {
            return "-".to_owned();
        };
        sorted.sort_unstable();
        let percentile = |percent: usize| sorted[(sorted.len() * percent).div_ceil(100) - 1];
        [50, 99, 100]
            .map(|it| format!("{:.0}", percentile(it).as_secs_f64() * 1e3))
            .join(" / ")
    }

    fn errors(&self) -> String {
        let kinds = self.tally.failures.iter().map(|(kind, count)| format!("{count} {kind}"));
        kinds
            .reduce(|list, kind| format!("{list}, {kind}"))
            .unwrap_or_else(|| "0".to_owned())
    }
}

impl fmt::Display for Row {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let seconds = |time: Duration| format!("{:.1} s", time.as_secs_f64());
        let cells = [
            self.event.name().to_owned(),
            Work::ALL.map(|work| self.latencies(work)).join(" | "),
            format!(
                "{:.0}%",
                100.0 * self.tally.lookups.hit_ratio_since(Lookups::default())
            ),
            self.errors(),
            self.tally.lost_locks.to_string(),
            self.findings.stale_reads.to_string(),
            self.findings.overlaps.to_string(),
            seconds(self.cause),
            self.recovery.map_or_else(|| "**none**".to_owned(), seconds),
            format!("{} in {}", seconds(self.server_cpu), seconds(self.length)),
            seconds(self.client_cpu),
        ];
        write!(f, "| {} |", cells.join(" | "))
    }
}
