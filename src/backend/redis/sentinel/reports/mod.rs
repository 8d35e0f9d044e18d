//! Decides which server is the primary, from what each Sentinel reports. It does no I/O.
//!
//! A Sentinel that disagrees with the others is either the first to know of a failover, or a
//! *stray*: it has restarted with a wrong configuration. A failover needs the votes of a majority,
//! which learns the result within seconds. So a majority that keeps repeating itself is *stable*,
//! and is not merely lagging. The first row that applies decides:
//!
//! | When | The client |
//! |---|---|
//! | A majority is stable | Uses its server, and ignores the other reports until they change |
//! | A new report gives another server a majority | Moves there, unless its epoch shows that it lags |
//! | A Sentinel reports a failover | Moves there if it saw that Sentinel switch, or if there is no majority. After a failure, the Sentinel may be a stray |
//! | It has to connect for another reason | Uses the majority's server. Without a majority, it tries each reported server in turn, except those of lower epochs and the one that it last saw deposed |
//!
//! A report is a failover if its configuration epoch is higher than the primary's. If the ACL hides
//! the epoch, it is one if that Sentinel named the primary before, which a stray may have done too.
//!
//! No epoch overrules a stable majority. Epochs start again when a group is set up anew, so a stray
//! can have the highest. And clients must agree with those that cannot read epochs.
//!
//! A Kubernetes operator may start each Sentinel with the *placeholder* `0.0.0.0` as its primary,
//! and correct that later. Even a majority must not take a client there, so such a reply counts as
//! a failure once the client has chosen another server. Until then it is an ordinary report,
//! because on a single machine that address does lead to the primary.

#[cfg(test)]
mod exhaustive_tests;
#[cfg(test)]
mod tests;

use std::cmp::{Ordering, Reverse};

use crate::protocol::{BackendError, Result};
use crate::url::Address;

/// How often each Sentinel of a majority must repeat its report. That takes at least two poll
/// intervals, and Sentinels send each other their configuration once in each.
pub const STABLE_AFTER: u8 = 3;
const PLACEHOLDER_HOST: &str = "0.0.0.0";

/// The primary according to one Sentinel.
#[derive(Clone, PartialEq, Debug)]
pub struct View {
    pub address: Address,
    /// The configuration epoch, which each failover raises. `None` if it could not be read.
    pub epoch: Option<u64>,
}

impl View {
    fn compare_epochs(&self, other: &Self) -> Option<Ordering> {
        Some(self.epoch?.cmp(&other.epoch?))
    }

    fn is_superseded_by(&self, other: &Self) -> bool {
        self.compare_epochs(other) == Some(Ordering::Less) && self.address != other.address
    }

    /// An address that a failover has produced is a real server's.
    fn is_placeholder(&self) -> bool {
        matches!(&self.address, Address::Tcp(tcp) if tcp.host == PLACEHOLDER_HOST)
            && self.epoch.is_none_or(|epoch| epoch == 0)
    }
}

/// A reachable Sentinel's report of another server than the client's.
pub struct Dissent<'a> {
    pub named: &'a Address,
    pub primary: &'a Address,
    /// Whether it has lasted longer than a Sentinel lags behind a failover.
    pub is_stable: bool,
}

#[derive(Clone)]
pub struct Reports {
    sentinels: Vec<Report>,
    /// The server that the client uses, or has to move to.
    primary: Option<View>,
    deposed: Option<Address>,
    must_move: bool,
}

#[derive(Clone, Default)]
struct Report {
    /// Outlasts a failure, so that a failover during that time shows as a change.
    view: Option<View>,
    /// Why the latest query has failed.
    failure: Option<BackendError>,
    standing: Standing,
    /// Up to [`STABLE_AFTER`]. For the primary, it starts again when another Sentinel disagrees.
    repeats: u8,
}

#[derive(Clone, Copy, Default, PartialEq)]
enum Standing {
    #[default]
    Plain,
    /// The Sentinel's previous view named the primary.
    LeftPrimary,
    /// A stable majority has outvoted the view, or it has changed without a higher epoch. It counts
    /// only towards a majority.
    Stray,
}

impl Report {
    fn current(&self) -> Option<&View> {
        self.view.as_ref().filter(|_| self.failure.is_none())
    }

    fn names(&self, address: &Address) -> bool {
        self.view.as_ref().is_some_and(|view| view.address == *address)
    }
}

impl Reports {
    pub fn new(sentinels: usize) -> Self {
        Self {
            sentinels: vec![Report::default(); sentinels],
            primary: None,
            deposed: None,
            must_move: false,
        }
    }

    /// Repeats stand for time, so record an unchanged view only once per poll interval.
    pub fn record(&mut self, sentinel: usize, reply: Result<View>) {
        let reply = reply.and_then(|view| self.reject_placeholder(view));
        let report = &mut self.sentinels[sentinel];
        let previous = report.current().cloned();
        let is_repeat = reply.as_ref().is_ok_and(|view| previous.as_ref() == Some(view));
        report.repeats = if is_repeat {
            STABLE_AFTER.min(report.repeats + 1)
        } else {
            0
        };
        report.failure = reply.as_ref().err().cloned();
        let Ok(view) = reply else {
            return;
        };
        let is_new = report.view.as_ref() != Some(&view);
        if is_new {
            self.replace_view(sentinel, &view);
        }

        if let Some(stable) = self.majority_after(STABLE_AFTER) {
            return self.settle_on(stable.clone());
        }
        let majority = self.majority();
        if let Some(majority) = majority.filter(|it| is_new && it.address == view.address) {
            return self.move_to(majority.clone());
        }
        let saw_switch = previous.is_some_and(|it| self.is_primary(&it.address));
        if self.is_failover(&self.sentinels[sentinel]) && (saw_switch || majority.is_none()) {
            self.move_to(view);
        }
    }

    fn reject_placeholder(&self, view: View) -> Result<View> {
        if view.is_placeholder() && self.primary.is_some() && !self.is_primary(&view.address) {
            return Err(BackendError::transient(format!(
                "a Sentinel names the placeholder {} as the primary \
                 (give `sentinel monitor` the primary's own address)",
                view.address
            )));
        }
        Ok(view)
    }

    fn replace_view(&mut self, sentinel: usize, view: &View) {
        let previous = self.sentinels[sentinel].view.replace(view.clone());
        let Some(primary) = &self.primary else {
            return;
        };
        if view.address == primary.address {
            self.sentinels[sentinel].standing = Standing::Plain;
            return;
        }
        self.sentinels[sentinel].standing = match previous {
            Some(it) if view.compare_epochs(&it).is_some_and(Ordering::is_le) => Standing::Stray,
            Some(it) if it.address == primary.address => Standing::LeftPrimary,
            _ => Standing::Plain,
        };
        // What the others have said so far may predate a failover.
        for report in self.sentinels.iter_mut().filter(|it| it.names(&primary.address)) {
            report.repeats = 0;
        }
    }

    fn is_failover(&self, report: &Report) -> bool {
        let (Some(view), Some(primary)) = (&report.view, &self.primary) else {
            return false;
        };
        match view.compare_epochs(primary) {
            Some(order) => order.is_gt() && report.standing != Standing::Stray,
            None => report.standing == Standing::LeftPrimary,
        }
    }

    fn settle_on(&mut self, stable: View) {
        for report in self.sentinels.iter_mut().filter(|it| it.view.is_some()) {
            let agrees = report.names(&stable.address);
            report.standing = if agrees {
                Standing::Plain
            } else {
                Standing::Stray
            };
        }
        self.deposed.take_if(|it| *it == stable.address);
        self.move_to(stable);
    }

    /// Does nothing before the first connection, and only updates the epoch of the same server.
    fn move_to(&mut self, view: View) {
        if self.primary.is_some()
            && let Some(left) = self.replace_primary(view)
        {
            (self.deposed, self.must_move) = (Some(left), true);
        }
    }

    /// Returns the previous primary, if that was another server.
    fn replace_primary(&mut self, view: View) -> Option<Address> {
        if !self.is_primary(&view.address) {
            for report in &mut self.sentinels {
                if report.standing == Standing::LeftPrimary || report.names(&view.address) {
                    report.standing = Standing::Plain;
                }
            }
        }
        let previous = self.primary.replace(view)?.address;
        (!self.is_primary(&previous)).then_some(previous)
    }

    pub fn must_move(&self) -> bool {
        self.must_move
    }

    /// Returns the server for the next connection.
    pub fn candidate(&self) -> Option<&View> {
        if self.must_move {
            return self.primary.as_ref();
        }
        self.majority().or_else(|| self.next_in_rotation())
    }

    fn next_in_rotation(&self) -> Option<&View> {
        let credible = || {
            let reports = self.sentinels.iter().filter(|it| it.standing != Standing::Stray);
            let views = reports.filter_map(Report::current);
            views.filter(|it| Some(&it.address) != self.deposed.as_ref())
        };
        let is_latest =
            |view: &&View| !credible().chain(&self.primary).any(|it| view.is_superseded_by(it));
        let primary = self.primary.as_ref().map(|it| &it.address);
        let was_tried = |view: &View| Some(&view.address) <= primary;
        let views = credible().filter(is_latest);
        views.min_by_key(|it| (was_tried(it), &it.address, Reverse(it.epoch)))
    }

    /// Makes the [candidate](Self::candidate) the primary.
    pub fn choose(&mut self) -> Option<Address> {
        let view = self.candidate()?.clone();
        if !self.is_primary(&view.address) {
            self.replace_primary(view.clone());
        }
        self.must_move = false;
        Some(view.address)
    }

    /// Returns whether the Sentinels that have not replied yet make no difference.
    pub fn is_conclusive(&self) -> bool {
        let is_known = |report: &Report| report.view.is_some() || report.failure.is_some();
        self.must_move || self.majority().is_some() || self.sentinels.iter().all(is_known)
    }

    /// Explains why there is no candidate. A refusal comes first, because it has a remedy.
    pub fn failure(&self) -> Option<BackendError> {
        let failures = self.sentinels.iter().filter_map(|report| report.failure.as_ref());
        failures
            .min_by_key(|error| matches!(error, BackendError::Transient(_)))
            .cloned()
    }

    /// Returns the server that a Sentinel names, unless its latest query has failed.
    pub fn named_by(&self, sentinel: usize) -> Option<&Address> {
        self.sentinels[sentinel].current().map(|view| &view.address)
    }

    pub fn dissent(&self, sentinel: usize) -> Option<Dissent<'_>> {
        let (named, primary) = (self.named_by(sentinel)?, &self.primary.as_ref()?.address);
        (named != primary).then_some(Dissent {
            named,
            primary,
            is_stable: self.sentinels[sentinel].repeats == STABLE_AFTER,
        })
    }

    /// Returns how many Sentinels name a server.
    pub fn reachable(&self) -> usize {
        self.sentinels.iter().filter_map(Report::current).count()
    }

    pub fn reaches_majority(&self) -> bool {
        self.reachable() > self.sentinels.len() / 2
    }

    /// Returns whether a majority names the same server.
    pub fn has_majority(&self) -> bool {
        self.majority_after(0).is_some()
    }

    fn is_primary(&self, address: &Address) -> bool {
        self.primary.as_ref().is_some_and(|it| it.address == *address)
    }

    /// Returns the majority's view, unless a Sentinel names the primary with a higher epoch.
    fn majority(&self) -> Option<&View> {
        let majority = self.majority_after(0)?;
        let mut views = self.sentinels.iter().filter_map(Report::current);
        let lags = views.any(|it| majority.is_superseded_by(it) && self.is_primary(&it.address));
        (!lags).then_some(majority)
    }

    /// Returns the latest view of the server that a majority has repeated so many times.
    fn majority_after(&self, repeats: u8) -> Option<&View> {
        let reports = self.sentinels.iter().filter(|it| it.repeats >= repeats);
        let views = reports.filter_map(Report::current);
        let votes = |view: &View| views.clone().filter(|it| it.address == view.address).count();
        let winners = views.clone().filter(|it| votes(it) > self.sentinels.len() / 2);
        winners.max_by_key(|it| it.epoch)
    }
}
