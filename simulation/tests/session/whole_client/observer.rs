//! Observes one run of a program, and records the first property that it violates.

use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::ops::Add;

use tokio::time::Instant;

use super::program::{POOL_SIZE, Target};
use super::runners::Slots;
use crate::owner::Owner;
use crate::protocol::Kind;
use crate::trace;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Property {
    Exclusion,
    TokenOrder,
    Freshness,
    OneRefreshPerKey,
    WeightIsBounded,
    IdleEntriesExpire,
    OneSuccessPerSlot,
    /// A slot succeeds if a host is running until the next one.
    NoSlotIsUndone,
    /// Each error has a cause that the manual gives.
    DocumentedError,
    /// Nothing fails in a healthy client under steady traffic.
    NoFalseAlarm,
    /// A program that does not hang logs no cycle of calls.
    NoFalseDeadlock,
    /// Under steady traffic, a wait is within a small factor of the work ahead of it.
    WaitIsBounded,
    NoWorkAfterClose,
    TimeoutIsKept,
    LookupIsPrompt,
    TasksFinish,
    NothingIsLeft,
    /// The traffic of the clients costs no healthy holder its lock.
    NoLostLock,
    /// The steady state returns within a small factor of the time for the necessary requests.
    Recovery,
}

#[derive(Clone, Debug)]
pub struct Violation {
    pub property: Property,
    pub detail: String,
}

/// What makes two critical sections part of one holder.
#[derive(Clone, Default)]
pub struct Lineage {
    /// The enclosing sections, as indices into [`Observer::sections`].
    pub sections: Vec<usize>,
    pub owners: Vec<Owner>,
}

pub type IsHeld = Box<dyn Fn() -> bool + Send>;

struct Section {
    target: Target,
    token: i64,
    lineage: Lineage,
    /// `None` once the section has ended.
    is_held: Option<IsHeld>,
}

/// The data behind one cache key. Its value counts the commits.
#[derive(Default)]
pub struct Row {
    pub value: u64,
    /// The latest value that was committed under the write lock or invalidated everywhere, which
    /// every lookup must see.
    pub visible: u64,
    /// The latest value before a `clear_everywhere` that has returned, which a keyed cache must see.
    pub imported: u64,
    /// The latest change that only a lookup with a tag must see.
    pub tagged: Option<Change>,
    /// The explicit acquires, holds and loads, behind which a lookup may have to wait.
    pub locks: Activity,
    pub loads: Activity,
    /// When a slow load was last cancelled.
    pub cancelled_at: Option<Instant>,
    pub running_loads: Vec<RunningLoad>,
}

#[derive(Clone, Copy, PartialEq)]
pub struct RunningLoad {
    pub client: usize,
    pub since: Instant,
}

#[derive(Clone, Copy)]
pub struct Change {
    pub value: u64,
    pub at: Instant,
}

#[derive(Clone, Copy, Default, PartialEq)]
pub struct Activity {
    pub started: u32,
    pub ended: u32,
}

pub struct Observer {
    started: Instant,
    sections: Vec<Section>,
    rows: BTreeMap<&'static str, Row>,
    /// The latest slot for which `call_once` has reported a success.
    pub completed_slot: u64,
    pub slots: Slots,
    /// The lookups that have failed to end a cycle.
    pub gave_way: u32,
    /// A lookup has waited until its deadline, although its caller had locked one of its keys.
    pub has_reentry_timed_out: bool,
    /// The acquires and lookups within another lock, which a cycle needs two of.
    pub nested_waits: Activity,
    pub violation: Option<Violation>,
    /// Covers every event and its time, to show that a seed replays exactly.
    pub fingerprint: DefaultHasher,
}

impl Add for Activity {
    type Output = Self;

    fn add(self, other: Self) -> Self {
        Self {
            started: self.started + other.started,
            ended: self.ended + other.ended,
        }
    }
}

impl Activity {
    pub fn was_idle_since(self, earlier: Self) -> bool {
        earlier.started == earlier.ended && self == earlier
    }
}

impl Lineage {
    fn shares_owner_with(&self, other: &Self) -> bool {
        self.owners.iter().any(|it| other.owners.contains(it))
    }
}

impl Observer {
    pub fn new() -> Self {
        Self {
            started: Instant::now(),
            sections: Vec::new(),
            rows: BTreeMap::new(),
            completed_slot: 0,
            slots: Slots::new(),
            gave_way: 0,
            has_reentry_timed_out: false,
            nested_waits: Activity::default(),
            violation: None,
            fingerprint: DefaultHasher::new(),
        }
    }

    pub fn event(&mut self, client: usize, event: &str, name: &str) {
        let time = self.started.elapsed();
        trace(format_args!("{time:?} client {client}: {event} {name}"));
        (time, client, event, name).hash(&mut self.fingerprint);
    }

    pub fn fingerprint(&self) -> u64 {
        self.fingerprint.finish()
    }

    pub fn check(&mut self, property: Property, holds: bool, detail: impl FnOnce() -> String) {
        if !holds && self.violation.is_none() {
            let detail = format!("at {:?}, {}", self.started.elapsed(), detail());
            trace(format_args!("{property:?} is violated {detail}"));
            self.violation = Some(Violation { property, detail });
        }
    }

    pub fn row(&mut self, name: &'static str) -> &mut Row {
        self.rows.entry(name).or_default()
    }

    /// Returns the section's index. Its guard must be held.
    pub fn begin(
        &mut self,
        target: Target,
        token: i64,
        lineage: &Lineage,
        is_held: IsHeld,
    ) -> usize {
        self.check_exclusion(target, lineage);
        self.check_token(target, token, lineage);
        let mut lineage = lineage.clone();
        lineage.sections.push(self.sections.len());
        self.sections.push(Section {
            target,
            token,
            lineage,
            is_held: Some(is_held),
        });
        self.sections.len() - 1
    }

    /// The result may keep a lock alive, so the caller drops it outside the observer's mutex.
    pub fn end(&mut self, section: usize) -> Option<IsHeld> {
        self.sections[section].is_held.take()
    }

    pub fn check_exclusion(&mut self, target: Target, lineage: &Lineage) {
        let others = self.sections.iter().enumerate().filter(|(index, other)| {
            let is_same_holder =
                lineage.sections.contains(index) || lineage.shares_owner_with(&other.lineage);
            other.target.name == target.name
                && (target.kind.is_semaphore() || !is_same_holder)
                && other.is_held.as_ref().is_some_and(|is_held| is_held())
        });
        let others: Vec<_> = others.map(|(_, other)| other.target.kind).collect();
        let fits = match target.kind {
            Kind::Semaphore { .. } => others.len() < POOL_SIZE as usize,
            Kind::Read => others.iter().all(|kind| *kind == Kind::Read),
            _ => others.is_empty(),
        };
        let detail = || format!("{target:?} was granted beside {others:?}");
        self.check(Property::Exclusion, fits, detail);
    }

    fn check_token(&mut self, target: Target, token: i64, lineage: &Lineage) {
        let is_on_name = |index: &&usize| self.sections[**index].target.name == target.name;
        let callers: Vec<_> = lineage.sections.iter().filter(is_on_name).collect();
        let earlier_holders = self.sections.iter().filter(|other| {
            other.target.name == target.name
                && !lineage.shares_owner_with(&other.lineage)
                && !callers.iter().any(|it| other.lineage.sections.contains(it))
        });
        let floors = earlier_holders.filter_map(|other| match (other.target.kind, target.kind) {
            (Kind::Semaphore { .. }, _) | (Kind::Read, Kind::Read) => None,
            (_, Kind::Read) => Some(other.token),
            _ => Some(other.token + 1),
        });
        let floor = floors.max().unwrap_or_default();
        let detail = || format!("the token of {target:?} is too low by {}", floor - token);
        self.check(Property::TokenOrder, token >= floor, detail);
    }
}
