//! Folds the locks of a `write_all` or `lock_all`, which would otherwise take a row each.
//!
//! The backend does not know which locks were acquired together. A *batch* is therefore the
//! exclusive locks that have the same holder, the same waiters and the same prefix up to a colon.

use std::collections::{BTreeMap, BTreeSet};

use lockwright::TicketInfo;
use serde::{Serialize, Serializer};

use crate::analysis::{Actor, Report, Status};
use crate::caches::is_internal;

/// Fewer locks are easier to read in rows of their own.
const MIN_LOCKS: usize = 4;

/// The field names are JSON keys.
#[derive(Serialize)]
pub struct Batch<'a> {
    /// What lists these locks, among others: their longest common prefix up to a colon, and `*`.
    pub pattern: String,
    /// They all have the same status, so a stuck lock never hides among healthy ones.
    #[serde(serialize_with = "serialize_names")]
    pub locks: Vec<&'a Report>,
}

#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct BatchKey<'a> {
    prefix: &'a str,
    holder: Party<'a>,
    /// A contended lock thus has its own row, unless one task waits for many.
    waiters: BTreeSet<Party<'a>>,
    status: Option<Status>,
}

/// An owner can act through several clients.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Party<'a> {
    client: &'a str,
    actor: Actor<'a>,
}

impl<'a> Party<'a> {
    fn of(ticket: &'a TicketInfo) -> Self {
        Self {
            client: &ticket.client,
            actor: Actor::of(ticket),
        }
    }
}

pub fn find<'a>(reports: &[&'a Report]) -> Vec<Batch<'a>> {
    let mut members = BTreeMap::<_, Vec<_>>::new();
    for &report in reports {
        if let Some(key) = batch_key(report) {
            members.entry(key).or_default().push(report);
        }
    }
    let batches = members.into_values().filter(|locks| locks.len() >= MIN_LOCKS);
    batches.map(Batch::new).collect()
}

impl<'a> Batch<'a> {
    fn new(locks: Vec<&'a Report>) -> Self {
        let first = &locks[0].lock.name;
        let mut prefixes = first.rmatch_indices(':').map(|(colon, _)| &first[..=colon]);
        let common =
            prefixes.find(|prefix| locks.iter().all(|it| it.lock.name.starts_with(prefix)));
        Self {
            pattern: format!("{}*", common.unwrap_or_default()),
            locks,
        }
    }

    pub fn status(&self) -> Option<Status> {
        self.locks[0].status
    }

    pub fn holders(&self) -> impl Iterator<Item = &'a TicketInfo> {
        self.locks.iter().flat_map(|report| &report.lock.holders)
    }

    pub fn waiters(&self) -> impl Iterator<Item = &'a TicketInfo> {
        self.locks.iter().flat_map(|report| &report.lock.waiters)
    }
}

/// The steps of a deadlock, running jobs and the caches' own locks are never folded.
fn batch_key(report: &Report) -> Option<BatchKey<'_>> {
    if report.status == Some(Status::Deadlock) || report.has_standbys || is_internal(report) {
        return None;
    }
    let holder = report.sole_holder()?;
    Some(BatchKey {
        prefix: report.lock.name.split_once(':')?.0,
        holder: Party::of(holder),
        waiters: report.lock.waiters.iter().map(Party::of).collect(),
        status: report.status,
    })
}

fn serialize_names<S: Serializer>(locks: &[&Report], serializer: S) -> Result<S::Ok, S::Error> {
    serializer.collect_seq(locks.iter().map(|report| &report.lock.name))
}
