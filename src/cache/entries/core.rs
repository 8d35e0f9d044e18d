//! The state that the clones of a cache share, and the ways in which entries come and go.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::{Arc, OnceLock};

use futures_util::future::AbortHandle;
use tokio::time::Instant;

use super::eviction::Displaced;
use super::flight::{FlightLeader, Flights, Loaded};
use super::idle::IdleExpiry;
use super::metrics::{Metrics, Removal};
use super::options::Options;
use super::protection::Protection;
use super::refreshes::Refreshes;
use super::store::{Entry, Store};
use super::weigher::Weigher;
use crate::engine::{
    CallStack, EndedEntries, Generations, LockEntry, LockTable, Session, Ticket, Validity, Volumes,
    renew_entries,
};
use crate::owner::Owner;
use crate::sync::atomic::AtomicBool;
use crate::transaction;

/// What the clones of a cache share.
pub struct Core<T> {
    pub store: Store<T>,
    weigher: Option<Weigher<T>>,
    pub flights: Arc<Flights<T>>,
    pub refreshes: Refreshes,
    pub ended: Arc<EndedEntries>,
    sweeper: OnceLock<Sweeper>,
    pub idle_expiry: IdleExpiry<T>,
    pub metrics: Metrics,
    /// The backend has refused the latest read lock, which was logged.
    pub is_refused: AtomicBool,
    /// After `store`, so that the entries are released before their volume leases.
    pub volumes: Arc<Volumes>,
    pub locks: Locks,
}

pub struct Hit<T> {
    pub value: Arc<T>,
    /// The value is due for a refresh.
    pub is_due: bool,
}

struct Weighed<'a, T> {
    value: &'a Arc<T>,
    weight: u32,
}

/// The parts of a [`Core`] that acquire read locks. They are not generic, so the code that uses them
/// is compiled once.
#[derive(Clone, Copy)]
pub struct LockSource<'a> {
    pub locks: &'a Locks,
    pub volumes: &'a Volumes,
    pub ended: &'a Arc<EndedEntries>,
}

/// Maps keys to locks.
pub enum Locks {
    /// The only key is the empty string.
    Single(Arc<LockEntry>),
    Keyed {
        table: Arc<LockTable>,
        name: Arc<str>,
        generations: Arc<Generations>,
    },
}

/// A task that frees values. Dropping this stops it.
pub struct Sweeper(pub AbortHandle);

impl Locks {
    pub fn entry(&self, key: &str) -> Arc<LockEntry> {
        match self {
            Self::Single(entry) => entry.clone(),
            Self::Keyed { table, name, .. } => table.entry([name, ":", key].concat()),
        }
    }

    pub fn name(&self) -> &Arc<str> {
        match self {
            Self::Single(entry) => &entry.name,
            Self::Keyed { name, .. } => name,
        }
    }

    /// Returns where the key starts in the name of its lock.
    pub fn key_start(&self) -> usize {
        self.name().len() + usize::from(matches!(self, Self::Keyed { .. }))
    }

    pub fn session(&self) -> &Arc<Session> {
        &self.table().session
    }

    pub fn table(&self) -> &LockTable {
        match self {
            Self::Single(entry) => entry.table(),
            Self::Keyed { table, .. } => table,
        }
    }
}

impl<T> Core<T> {
    pub fn new(
        locks: Locks,
        ended: Arc<EndedEntries>,
        capacity: usize,
        weigher: Option<Weigher<T>>,
    ) -> Arc<Self> {
        // Lock names are unbounded in number, so a single-value cache gets an empty metric label.
        let label = match &locks {
            Locks::Single(_) => &Arc::default(),
            Locks::Keyed { name, .. } => name,
        };
        Arc::new(Self {
            store: Store::new(
                capacity,
                weigher.as_ref().map_or(u64::MAX, |it| it.max_weight),
            ),
            weigher,
            flights: Flights::new(),
            refreshes: Refreshes::default(),
            ended,
            sweeper: OnceLock::new(),
            idle_expiry: IdleExpiry::new(),
            metrics: Metrics::new(label),
            is_refused: AtomicBool::new(false),
            volumes: locks.table().volumes(),
            locks,
        })
    }

    /// Caches a value, unless it is absent or too heavy, it has no read lock, a writer is already waiting,
    /// or it was invalidated or cleared during its load. Returns whether the followers can use it.
    pub fn insert(
        &self,
        leader: &FlightLeader<T>,
        loaded: &Loaded<T>,
        mut protection: Option<Protection>,
    ) -> bool {
        // An entry that has ended must not cost a valid one its place.
        self.sweep();
        let key = &leader.name()[self.locks.key_start()..];
        let weighed = self.weigh(key, loaded.value.as_ref());
        // The new entry's hold is already on the backend, so an old one has to make up for it.
        let is_cacheable = weighed.is_some() && protection.is_some();
        if is_cacheable
            && self.locks.session().backend.is_near_quota()
            && self.store.find(key, |_| Some(())).is_none()
            && !self.store.shrink().evicted.is_empty()
        {
            self.metrics.removed(Removal::Evicted);
        }
        let (mut ticket, mut displaced) = (None, Displaced::new());
        let is_shared = leader.close_with_value(|| {
            if let Some(value) = &weighed
                && let Some(protection) = protection.take()
                && let Some(entry) = self.new_entry(value, protection, loaded.at)
            {
                ticket = Some(entry.read.ticket.clone());
                displaced = self.store.insert(entry);
            } else if weighed.is_none() {
                displaced.replaced = self.store.remove_if(key, |_| true);
            }
        });
        // A lapsed entry keeps its value when it gets a new hold.
        if let Some(old) = &displaced.replaced
            && !loaded.value.as_ref().is_some_and(|new| Arc::ptr_eq(new, &old.value))
        {
            self.count_removal(old, Removal::MaxAge);
        }
        self.finish_insertion(key, ticket, &displaced);
        is_shared
    }

    /// Replaces the entry that `is_old` with the result of its refresh, if the cache still has it.
    pub fn replace(
        &self,
        key: &str,
        is_old: impl Fn(&Entry<T>) -> bool,
        value: Option<Arc<T>>,
        protection: Protection,
        loaded_at: Instant,
    ) {
        self.sweep();
        let Some(value) = self.weigh(key, value.as_ref()) else {
            if let Some(old) = self.store.remove_if(key, is_old) {
                self.count_removal(&old, Removal::MaxAge);
            }
            return;
        };
        if let Some(entry) = self.new_entry(&value, protection, loaded_at) {
            let ticket = entry.read.ticket.clone();
            let displaced = self.store.replace_if(entry, is_old);
            self.finish_insertion(key, Some(ticket), &displaced);
        }
    }

    /// Returns `None` if there is nothing to cache. The key's previous value is then obsolete too.
    fn weigh<'a>(&self, key: &str, value: Option<&'a Arc<T>>) -> Option<Weighed<'a, T>> {
        let value = value?;
        let weight = self.weigher.as_ref().map_or(Some(1), |it| it.weigh(key, value))?;
        Some(Weighed { value, weight })
    }

    /// Returns `None`, and releases the lock, if a writer waits or the cache was cleared.
    fn new_entry(
        &self,
        Weighed { value, weight }: &Weighed<T>,
        Protection { guard, generation }: Protection,
        loaded_at: Instant,
    ) -> Option<Entry<T>> {
        let generation = generation.filter(|it| it.is_current())?;
        let (read, key_start) = (guard.into_cached_read()?, self.locks.key_start());
        Some(Entry::new(
            Arc::clone(value),
            *weight,
            read,
            generation,
            key_start,
            loaded_at,
        ))
    }

    fn finish_insertion(
        &self,
        key: &str,
        ticket: Option<Arc<Ticket>>,
        displaced: &Displaced<Entry<T>>,
    ) {
        for _entry in &displaced.evicted {
            self.metrics.removed(Removal::Evicted);
        }
        // If the hold ended before the entry was stored, a sweep may already have consumed that
        // notice without finding the entry.
        if ticket.is_some_and(|ticket| ticket.is_ended()) {
            self.remove_invalid(key);
        }
    }

    pub fn invalidate(&self, key: &str) {
        let remove = || self.store.remove_if(key, |_| true);
        self.remove_manually(remove, || {
            if !self.flights.is_empty() {
                self.flights.close(&self.locks.entry(key).name);
            }
        });
    }

    pub fn clear(&self) {
        self.remove_manually(
            || self.store.remove_where(|_| true),
            || self.flights.close_all(),
        );
    }

    /// Removes twice: a later flight could reuse a lapsed entry, and an earlier one stores its value
    /// as it closes.
    fn remove_manually<Removed: IntoIterator>(
        &self,
        remove: impl Fn() -> Removed,
        close_flights: impl FnOnce(),
    ) {
        let earlier = remove();
        close_flights();
        for _entry in earlier.into_iter().chain(remove()) {
            self.metrics.removed(Removal::Manual);
        }
    }

    /// Frees the values whose read locks have ended.
    pub fn sweep(&self) {
        if self.ended.is_empty() {
            return;
        }
        let ended = self.ended.take();
        for name in ended.names {
            contain_panic(|| self.remove_invalid(&name[self.locks.key_start()..]));
        }
        if let (true, Locks::Keyed { generations, .. }) = (ended.has_generation, &self.locks) {
            let remaining = generations.remaining();
            let is_over = |Entry { generation, .. }: &Entry<T>| {
                generation.is_released() && !remaining.iter().any(|it| it.is_same_as(generation))
            };
            for entry in self.store.remove_where(is_over) {
                self.count_removal(&entry, Removal::Lost);
                contain_panic(|| drop(entry));
            }
        }
    }

    #[inline]
    pub fn hit(&self, options: &Options, key: &str) -> Option<Hit<T>> {
        // The current owner may be halfway through a write, even in another client, and must then
        // see its own changes.
        if Owner::current().is_some() {
            return None;
        }
        if CallStack::is_in_transaction() && self.is_invalidated_by_transaction(key) {
            return None;
        }
        let hit = self.store.find(key, |entry| {
            let now = entry.read.ticket.now();
            (options.validity_at(entry, now) == Validity::Valid).then(|| Hit {
                is_due: options.is_due(entry, now),
                value: entry.hit(),
            })
        })?;
        self.metrics.hit();
        Some(hit)
    }

    /// Not inlined, so that [`hit`](Self::hit) stays small enough to be.
    #[cold]
    #[inline(never)]
    fn is_invalidated_by_transaction(&self, key: &str) -> bool {
        transaction::is_invalidated(self.locks.name(), &self.locks.entry(key))
    }

    pub fn valid_value(&self, options: &Options, key: &str) -> Option<Arc<T>> {
        let is_valid = |entry: &Entry<T>| options.validity(entry) == Validity::Valid;
        self.store.find(key, |entry| is_valid(entry).then(|| entry.hit()))
    }

    /// Restores an entry after a disconnect, for a caller that cannot wait.
    pub fn confirm_in_background(&self, key: &str) {
        let (session, hold) = (
            self.locks.session(),
            self.store.find(key, |it| Some(it.read.ticket.clone())),
        );
        if let Some(hold) = hold
            && hold.validity() == Validity::Unconfirmed
            && hold.is_idle_entry()
            && session.backend.accepts_requests_for(&hold.request.lock)
        {
            renew_entries(session, vec![hold]);
        }
    }

    /// An entry that is merely too old for one handle stays for the others, until a load replaces it.
    pub fn remove_invalid(&self, key: &str) {
        self.remove_if(&Options::any_age(), key, Validity::Invalid);
    }

    pub fn remove_if(&self, options: &Options, key: &str, validity: Validity) {
        if let Some(entry) = self.store.remove_if(key, |it| options.validity(it) == validity) {
            match options.time_left(&entry).is_zero() {
                true => self.count_removal(&entry, Removal::MaxAge),
                false => self.count_removal(&entry, Removal::Lost),
            }
        }
    }

    fn count_removal(&self, entry: &Entry<T>, unless_written: Removal) {
        let is_written = entry.read.ticket.is_contended() || entry.generation.is_cleared();
        self.metrics.removed(if is_written {
            Removal::Write
        } else {
            unless_written
        });
    }

    /// Sweeps on behalf of a cache whose values no task can free, because they may not be `Send`.
    pub fn sweep_unless_started(&self) {
        if self.sweeper.get().is_none() {
            self.sweep();
        }
    }

    pub fn start_sweeper(self: &Arc<Self>)
    where
        T: Send + Sync + 'static,
    {
        self.sweeper.get_or_init(|| self.spawn_sweeper());
    }

    fn spawn_sweeper(self: &Arc<Self>) -> Sweeper
    where
        T: Send + Sync + 'static,
    {
        let (core, ended) = (Arc::downgrade(self), self.ended.clone());
        let task = self.locks.session().tasks.spawn(async move {
            loop {
                ended.added().await;
                core.upgrade().inspect(|core| core.sweep());
            }
        });
        Sweeper(task)
    }

    pub fn lock_source(&self) -> LockSource<'_> {
        LockSource {
            locks: &self.locks,
            volumes: &self.volumes,
            ended: &self.ended,
        }
    }

    pub fn id(&self) -> usize {
        Arc::as_ptr(&self.ended).addr()
    }
}

impl Drop for Sweeper {
    fn drop(&mut self) {
        self.0.abort();
    }
}

/// Runs a step that drops one value, whose `Drop` may panic. The panic hook reports that, and the entry's
/// lock is still released. It must not end the task that frees the other values.
pub fn contain_panic(drop_value: impl FnOnce()) {
    let _ = catch_unwind(AssertUnwindSafe(drop_value));
}
