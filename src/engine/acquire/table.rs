//! The per-name state that a client's tasks share.
//!
//! Two `Lock` values with the same name refer to the same [`LockEntry`], so callers may create a
//! `Lock` for each use. An entry is removed when its last user is dropped.

use std::collections::BTreeMap;
use std::hash::{BuildHasher, RandomState};
use std::pin::pin;
use std::sync::{Arc, Mutex, OnceLock, Weak};
use std::time::Duration;
use std::{mem, ptr};

use futures_util::FutureExt;
use hashbrown::HashTable;
use hashbrown::hash_table::Entry;
use smallvec::SmallVec;
use tokio::sync::watch;
use tokio::time::{Instant, timeout, timeout_at};

use super::call_probes::CallProbes;
use crate::engine::cache::volume::Volumes;
use crate::engine::lease::waiters::Waiters;
use crate::engine::local::claim::Claim;
use crate::engine::local::queue::{LocalQueue, Permit, Turn};
use crate::engine::reentry::holder::Holder;
use crate::engine::reentry::owners::Owners;
use crate::engine::reentry::part::GuardPart;
use crate::engine::session::Session;
use crate::engine::session::shutdown::exit::release_unused;
use crate::engine::session::ticket::Ticket;
use crate::error::LockError;
use crate::protocol::timing::WATCHDOG_INTERVAL;
use crate::protocol::{Feature, Kind, RELAXED_RECHECK_INTERVAL};
use crate::runtime::{Carried, CarriedKeys};
use crate::sync::MutexExt;
use crate::sync::atomic::{AtomicBool, Ordering::SeqCst};
use crate::telemetry::DeadlockLog;

/// The task at the front of a local queue is polled at least once per recheck. After this long
/// without a poll, the others stop waiting behind it.
const MAX_UNPOLLED: Duration = RELAXED_RECHECK_INTERVAL.saturating_add(WATCHDOG_INTERVAL);

/// A longer name is cut, so that refusing it costs no more than refusing a short one.
pub const MAX_STORED_NAME_BYTES: usize = 4096;

/// Cuts a name that is far too long to be valid. It stays invalid.
pub fn bound_name(mut name: String) -> String {
    if let Some(end) = (MAX_STORED_NAME_BYTES..name.len()).find(|&at| name.is_char_boundary(at)) {
        name.truncate(end);
        name.shrink_to_fit();
    }
    name
}

/// What a client does with a hold that none of its tasks is using or waiting for.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum IdlePolicy {
    Release,
    /// Keep it until another client waits for it. This is `Connect::keep_free`.
    Retain,
}

pub struct LockTable {
    pub session: Arc<Session>,
    idle_policy: IdlePolicy,
    entries: Mutex<HashTable<Registration>>,
    hasher: RandomState,
    volumes: Mutex<Weak<Volumes>>,
    /// Whether each of the client's schedules has been stopped, by the name of its job.
    pub schedules: Mutex<BTreeMap<String, watch::Sender<bool>>>,
    pub(super) call_probes: CallProbes,
    /// Set when the client is created.
    pub carried_keys: OnceLock<CarriedKeys>,
}

/// Like its entry, it stores the hash, so that a name is hashed only once.
struct Registration {
    hash: u64,
    name: Arc<str>,
    entry: Weak<LockEntry>,
}

pub struct LockEntry {
    pub name: Arc<str>,
    hash: u64,
    pub(in crate::engine) waiters: Waiters,
    table: Arc<LockTable>,
    /// Created on demand. There is rarely more than one.
    queues: Mutex<SmallVec<[KeyedQueue; 1]>>,
    owners: OnceLock<Box<Owners>>,
    /// The read hold that new readers join.
    shared_read: Mutex<Weak<Permit>>,
    is_receipt_claimed: AtomicBool,
    /// For the deadlock warnings.
    last_acquire: Mutex<Option<LastAcquire>>,
    deadlocks: OnceLock<Box<DeadlockLog>>,
}

#[derive(Clone)]
pub(super) enum LastAcquire {
    Ticket(Weak<Ticket>),
    Holder(Weak<Holder>),
}

/// Tasks can hand a hold off to each other only if they agree on these.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct QueueKey {
    pub kind: Kind,
    pub lease: Duration,
}

struct KeyedQueue {
    key: QueueKey,
    queue: Arc<LocalQueue>,
}

/// Keeps the client's later writes from replacing a lock's receipt, until it is dropped.
///
/// A client has one receipt for each lock, so only one of its writes can rely on it at a time.
pub struct ReceiptClaim(Arc<LockEntry>);

impl LockTable {
    pub fn new(session: Arc<Session>, idle_policy: IdlePolicy) -> Arc<Self> {
        Arc::new(Self {
            session,
            idle_policy,
            entries: Mutex::default(),
            hasher: RandomState::new(),
            volumes: Mutex::default(),
            schedules: Mutex::default(),
            call_probes: CallProbes::default(),
            carried_keys: OnceLock::new(),
        })
    }

    /// Returns the caller's task-local values that the client carries into its tasks.
    pub fn carried(&self) -> Carried {
        self.carried_keys.get().map(CarriedKeys::capture).unwrap_or_default()
    }

    /// Returns the volume leases of this client's caches.
    pub fn volumes(&self) -> Arc<Volumes> {
        let mut shared = self.volumes.lock_unpoisoned();
        let volumes = shared.upgrade().unwrap_or_default();
        *shared = Arc::downgrade(&volumes);
        volumes
    }

    pub fn entry(self: &Arc<Self>, name: String) -> Arc<LockEntry> {
        let name = bound_name(name);
        let hash = self.hasher.hash_one(&name);
        let mut entries = self.entries.lock_unpoisoned();
        let slot = entries.entry(hash, |known| *known.name == *name, |known| known.hash);
        if let Entry::Occupied(known) = &slot
            && let Some(entry) = known.get().entry.upgrade()
        {
            return entry;
        }
        let entry = Arc::new(LockEntry {
            name: name.into(),
            hash,
            waiters: Waiters::default(),
            table: self.clone(),
            queues: Mutex::default(),
            owners: OnceLock::new(),
            shared_read: Mutex::default(),
            is_receipt_claimed: AtomicBool::new(false),
            last_acquire: Mutex::default(),
            deadlocks: OnceLock::new(),
        });
        slot.insert(Registration {
            hash,
            name: entry.name.clone(),
            entry: Arc::downgrade(&entry),
        });
        entry
    }
}

impl Drop for LockTable {
    /// A synchronous program can drop its last guard or cache after its last `Client`.
    fn drop(&mut self) {
        release_unused(&self.session);
    }
}

impl AsRef<str> for LockEntry {
    fn as_ref(&self) -> &str {
        &self.name
    }
}

impl LockEntry {
    pub fn table(&self) -> &Arc<LockTable> {
        &self.table
    }

    pub fn session(&self) -> &Arc<Session> {
        &self.table.session
    }

    pub fn supports(&self, feature: Feature) -> bool {
        self.session().capabilities().supports(feature)
    }

    /// Returns whether a task of this client waits in the backend's queue.
    pub fn is_queued(&self) -> bool {
        self.waiters.is_queued()
    }

    pub fn owners(&self) -> &Owners {
        self.owners.get_or_init(Box::default)
    }

    pub fn deadlocks(&self) -> &DeadlockLog {
        self.deadlocks.get_or_init(Box::default)
    }

    pub fn queue(&self, key: QueueKey) -> Arc<LocalQueue> {
        let mut queues = self.queues.lock_unpoisoned();
        if let Some(known) = queues.iter().find(|known| known.key == key) {
            return known.queue.clone();
        }
        queues.retain(|known| Arc::strong_count(&known.queue) > 1);
        let queue = Arc::<LocalQueue>::default();
        queues.push(KeyedQueue {
            key,
            queue: queue.clone(),
        });
        queue
    }

    /// Waits for the front of the local queue. Returns `None` at the deadline.
    pub(in crate::engine) async fn turn(
        &self,
        key: QueueKey,
        deadline: Instant,
    ) -> Result<Option<Turn>, LockError> {
        let queue = self.queue(key);
        if queue.is_empty()
            && let Some(turn) = queue.join().try_turn()
        {
            return Ok(Some(turn));
        }
        // Boxed, because an uncontended acquire needs no timer.
        self.wait_for_turn(queue, key, deadline).boxed().await
    }

    async fn wait_for_turn(
        &self,
        mut queue: Arc<LocalQueue>,
        key: QueueKey,
        deadline: Instant,
    ) -> Result<Option<Turn>, LockError> {
        loop {
            let mut turn = pin!(queue.join().turn());
            let (mut activity, mut active_at) = (None, Instant::now());
            loop {
                let next_check = deadline.min(Instant::now() + WATCHDOG_INTERVAL);
                if let Ok(turn) = timeout_at(next_check, &mut turn).await {
                    return Ok(Some(turn));
                }
                let previous = mem::replace(&mut activity, queue.front_activity());
                if activity.is_none() || activity != previous {
                    active_at = Instant::now();
                }
                if queue.is_blocked_by_lost_hold() || active_at.elapsed() >= MAX_UNPOLLED {
                    break;
                }
                if next_check == deadline {
                    // During an outage, it is unknown whether the lock is held.
                    self.waiters.ensure_available()?;
                    return Ok(None);
                }
            }
            // A lost guard or an unpolled future keeps its turn, so the waiters move to a new queue.
            self.queues.lock_unpoisoned().retain(|known| !Arc::ptr_eq(&known.queue, &queue));
            queue = self.queue(key);
        }
    }

    /// Returns the turn if it is free and the queue may contain an idle hold.
    pub fn try_turn(&self, key: QueueKey) -> Option<Turn> {
        let queue = self.queue(key);
        if queue.is_empty() {
            None
        } else {
            queue.join().try_turn()
        }
    }

    /// Joins the current readers' hold, or the one that they left for queued readers.
    pub fn join_shared_read(&self, key: QueueKey) -> Option<Arc<Permit>> {
        let mut shared_read = self.shared_read.lock_unpoisoned();
        let permit = shared_read.upgrade().or_else(|| {
            let permit = Arc::new(self.queue(key).take_spare_permit()?);
            *shared_read = Arc::downgrade(&permit);
            Some(permit)
        });
        drop(shared_read);
        permit.filter(|permit| {
            let ticket = &permit.hold().ticket;
            ticket.request.lease == key.lease && ticket.is_shareable()
        })
    }

    pub fn publish_shared_read(&self, permit: &Arc<Permit>) {
        *self.shared_read.lock_unpoisoned() = Arc::downgrade(permit);
    }

    /// Returns `None` if an earlier write still waits for its outcome.
    pub fn claim_receipt(self: &Arc<Self>) -> Option<ReceiptClaim> {
        let was_claimed = self.is_receipt_claimed.swap(true, SeqCst);
        (!was_claimed).then(|| ReceiptClaim(self.clone()))
    }

    /// Records a new holder and applies the idle policy.
    pub fn on_acquired(self: &Arc<Self>, claim: &Claim) {
        let ticket = claim.ticket();
        *self.last_acquire.lock_unpoisoned() = Some(LastAcquire::Ticket(Arc::downgrade(ticket)));
        if ticket.request.kind == Kind::Write {
            self.session().waiting.observer.on_write_granted(self.session(), ticket);
        }
        if self.table.idle_policy == IdlePolicy::Retain && claim.hold().is_first_use() {
            match claim {
                Claim::Turn(turn) => self.retain(ticket, turn.queue().join()),
                Claim::Permit(permit) if ticket.request.kind == Kind::Read => {
                    self.retain(ticket, permit.clone())
                }
                _ => {}
            }
        }
    }

    /// Keeps `keep_alive`, and with it the hold, until the hold is contended or pinned, or its lease runs low.
    ///
    /// No later task can use a pinned hold, so retaining it would add a holder for each of them.
    fn retain(self: &Arc<Self>, ticket: &Arc<Ticket>, keep_alive: impl Send + 'static) {
        let limit = ticket.remaining() * 2 / 3;
        let (entry, ticket) = (self.clone(), ticket.clone());
        self.session().tasks.spawn(async move {
            let _ = timeout(limit, ticket.unfit_to_retain()).await;
            drop((keep_alive, entry));
        });
    }

    /// Moves a part of this name into a holder, unless it is in one. `token` is its guard's.
    pub fn make_reentrant(&self, part: &mut GuardPart, token: i64) {
        if let Some(holder) = part.start_holder(None, token) {
            self.on_holder_started(holder);
        }
    }

    pub(super) fn on_holder_started(&self, holder: &Arc<Holder>) {
        *self.last_acquire.lock_unpoisoned() = Some(LastAcquire::Holder(Arc::downgrade(holder)));
    }

    pub(super) fn last_acquire(&self) -> Option<LastAcquire> {
        self.last_acquire.lock_unpoisoned().clone()
    }
}

impl Drop for LockEntry {
    fn drop(&mut self) {
        let mut entries = self.table.entries.lock_unpoisoned();
        // A new entry may have replaced this one already.
        let is_own = |known: &Registration| ptr::eq(known.entry.as_ptr(), self);
        if let Ok(known) = entries.find_entry(self.hash, is_own) {
            known.remove();
        }
    }
}

impl Drop for ReceiptClaim {
    fn drop(&mut self) {
        self.0.is_receipt_claimed.store(false, SeqCst);
    }
}
