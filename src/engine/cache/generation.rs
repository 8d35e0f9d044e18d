//! The read hold on a cache as a whole, which lets any process clear the cache.
//!
//! A value is cached only if this hold began before its load, and is served only while it lasts.
//!
//! No lookup waits for the hold: while it cannot be had, values are loaded but not cached. Nor does
//! it wait for a load, so clearing a cache cancels nothing.
//!
//! An ACL that lists lock names may deny this one, and nothing is cached then.
//!
//! The lock is `lockwright:cache:<i>:<cache>`, on a cluster with an `<i>` that puts it on the key's
//! shard. A reader acquires it with `try`, like an entry's. It stops using the entries before it
//! releases the hold, and when the hold's lease ends locally. To clear the cache, a client acquires
//! and releases the write lock on each `<i>`.

use std::sync::{Arc, Mutex, Weak};

use futures_util::FutureExt;
use futures_util::future::{BoxFuture, Shared};
use tokio::time::Instant;

use super::ended::EndedEntries;
use super::read::CachedRead;
use super::volume::{CacheLease, Covered, CoveredRead, Volumes};
use crate::engine::lease::owned::OwnedTicket;
use crate::engine::session::Session;
use crate::engine::session::renewal::renew;
use crate::engine::session::ticket::{Ticket, Validity};
use crate::engine::session::window::Priority;
use crate::protocol::timing::COVERED_LEASE;
use crate::protocol::{Cause, Kind, TicketTags, generation};
use crate::sync::MutexExt;
use crate::telemetry;

/// The time from one clearing of a cache to the next.
#[derive(Clone)]
pub enum Generation {
    /// That of a cache which cannot be cleared by other processes.
    Endless,
    Held {
        ticket: Arc<Ticket>,
        /// Unique within the client. A hold inherits it from one that has lapsed but was never removed.
        id: u64,
    },
}

/// One cache's holds on itself: one for each shard and length of lease.
pub struct Generations {
    cache: Arc<str>,
    ended: Arc<EndedEntries>,
    slots: Mutex<Vec<Slot>>,
    /// After `slots`, so that the holds are released before their volume leases.
    volumes: Arc<Volumes>,
}

struct Slot {
    lock: Arc<str>,
    lease: CacheLease,
    /// One that has lapsed stays until it is replaced, so that its successor can continue its generation.
    hold: Option<CachedRead>,
    generation_id: u64,
    has_logged_denial: bool,
    refresh: Option<Shared<BoxFuture<'static, ()>>>,
}

impl Generation {
    /// Returns whether no clearing can have completed since the hold began.
    pub fn is_current(&self) -> bool {
        match self {
            Self::Held { ticket, .. } => ticket.is_held(),
            _ => !self.is_released(),
        }
    }

    /// Like [`is_current`](Self::is_current), but takes no mutex if it is.
    pub fn is_current_at(&self, now: Instant) -> bool {
        match self {
            Self::Held { ticket, .. } => ticket.is_held_at(now),
            _ => !self.is_released(),
        }
    }

    pub fn is_released(&self) -> bool {
        match self {
            Self::Endless => false,
            Self::Held { ticket, .. } => ticket.is_ended(),
        }
    }

    /// Returns whether the hold was given up for a client that clears the cache.
    pub fn is_cleared(&self) -> bool {
        matches!(self, Self::Held { ticket, .. } if ticket.is_contended())
    }

    /// Returns whether no clearing came between the two holds.
    pub fn is_same_as(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::Endless, Self::Endless) => true,
            (Self::Held { id, .. }, Self::Held { id: other, .. }) => id == other,
            _ => false,
        }
    }
}

impl Generations {
    pub fn new(cache: Arc<str>, ended: Arc<EndedEntries>, volumes: Arc<Volumes>) -> Arc<Self> {
        Arc::new(Self {
            cache,
            ended,
            slots: Mutex::default(),
            volumes,
        })
    }

    /// Returns the generation for a value under the lock `key`, with at most one attempt to hold it.
    pub async fn current(
        self: &Arc<Self>,
        session: &Arc<Session>,
        key: &str,
        lease: CacheLease,
    ) -> Option<Generation> {
        let (index, refresh) = {
            let mut slots = self.slots.lock_unpoisoned();
            let index = self.find_slot(&mut slots, session, key, lease);
            let slot = &mut slots[index];
            if let Some(generation) = slot.valid() {
                return Some(generation);
            }
            (index, slot.refresh(self, session, index))
        };
        refresh.await;
        self.slots.lock_unpoisoned()[index].valid()
    }

    /// Returns the generations whose holds the backend may still have.
    pub fn remaining(&self) -> Vec<Generation> {
        let slots = self.slots.lock_unpoisoned();
        let generations = slots.iter().filter_map(Slot::generation);
        generations.filter(|generation| !generation.is_released()).collect()
    }

    fn find_slot(
        &self,
        slots: &mut Vec<Slot>,
        session: &Session,
        key: &str,
        lease: CacheLease,
    ) -> usize {
        let is_beside_key = |name: &str| session.backend.is_same_shard(name, key);
        if let Some(index) =
            slots.iter().position(|it| it.lease == lease && is_beside_key(&it.lock))
        {
            return index;
        }
        // A shard with few slots may have none of the names. It then depends on another shard.
        let names = generation::lock_names(&*session.backend, &self.cache);
        let lock = names.min_by_key(|name| !is_beside_key(name)).unwrap_or_default();
        let known = slots.iter().position(|it| it.lease == lease && *it.lock == lock);
        known.unwrap_or_else(|| {
            slots.push(Slot {
                lock: lock.into(),
                lease,
                hold: None,
                generation_id: 0,
                has_logged_denial: false,
                refresh: None,
            });
            slots.len() - 1
        })
    }
}

impl Slot {
    fn generation(&self) -> Option<Generation> {
        Some(Generation::Held {
            ticket: self.hold.as_ref()?.ticket.clone(),
            id: self.generation_id,
        })
    }

    fn valid(&self) -> Option<Generation> {
        let is_valid = self.hold.as_ref()?.ticket.validity() == Validity::Valid;
        self.generation().filter(|_| is_valid)
    }

    /// Starts an attempt, unless one is running. It has a task, so that no caller can stall it.
    fn refresh(
        &mut self,
        owner: &Arc<Generations>,
        session: &Arc<Session>,
        index: usize,
    ) -> Shared<BoxFuture<'static, ()>> {
        let start = || {
            let refresh = Refresh {
                session: session.clone(),
                owner: Arc::downgrade(owner),
                index,
                volumes: owner.volumes.clone(),
                ended: owner.ended.clone(),
                lock: self.lock.clone(),
                lease: self.lease,
                previous: self.hold.as_ref().map(|hold| hold.ticket.clone()),
            };
            let lapsed = self.hold.as_ref().filter(|it| !it.ticket.is_ended());
            let run = refresh.run(lapsed.map(CachedRead::is_unbroken));
            session.tasks.spawn_with_output(run).map(drop).boxed().shared()
        };
        self.refresh.get_or_insert_with(start).clone()
    }
}

/// One attempt to give a slot a valid hold.
struct Refresh {
    session: Arc<Session>,
    owner: Weak<Generations>,
    index: usize,
    volumes: Arc<Volumes>,
    ended: Arc<EndedEntries>,
    lock: Arc<str>,
    lease: CacheLease,
    previous: Option<Arc<Ticket>>,
}

#[allow(clippy::large_enum_variant, reason = "it is never stored")]
enum Refreshed {
    /// The previous hold is valid again.
    Confirmed,
    Acquired(CachedRead),
    /// The cache is being cleared.
    Busy,
    Denied,
    Failed,
}

impl Refresh {
    async fn run(self, is_previous_unbroken: Option<impl Future<Output = bool>>) {
        let result = match self.confirm_previous().await {
            true => Refreshed::Confirmed,
            false => self.acquire().await,
        };
        let is_continued = match (&result, is_previous_unbroken) {
            (Refreshed::Acquired(_), Some(is_unbroken)) => is_unbroken.await,
            _ => false,
        };
        // A connection that was established meanwhile, as to another node of a cluster, would
        // otherwise keep the waiting loads out of the cache.
        if let Refreshed::Acquired(hold) = &result {
            let _ = hold.revalidate(Priority::Immediate).await;
        }
        let Some(owner) = self.owner.upgrade() else {
            return;
        };
        let mut slots = owner.slots.lock_unpoisoned();
        let slot = &mut slots[self.index];
        slot.refresh = None;
        match result {
            Refreshed::Denied if !slot.has_logged_denial => {
                slot.has_logged_denial = true;
                telemetry::cache_cannot_be_cleared(&self.lock);
            }
            Refreshed::Failed | Refreshed::Denied | Refreshed::Confirmed | Refreshed::Busy => {}
            Refreshed::Acquired(hold) => {
                slot.has_logged_denial = false;
                if !is_continued {
                    slot.generation_id = hold.ticket.sequence;
                }
                let replaced = slot.hold.replace(hold);
                drop(slots);
                replaced.into_iter().for_each(CachedRead::release);
            }
        }
    }

    /// A new hold would do as well, but every entry would then need a new one too.
    async fn confirm_previous(&self) -> bool {
        let Some(ticket) = &self.previous else {
            return false;
        };
        if ticket.validity() == Validity::Unconfirmed {
            renew(self.session.clone(), vec![ticket.clone()]).await;
        }
        ticket.validity() == Validity::Valid
    }

    async fn acquire(&self) -> Refreshed {
        let (session, lock) = (&self.session, &self.lock);
        let role = |volume| self.ended.generation_role(volume, session.backend.clock()());
        let read = CoveredRead {
            lock,
            cache: lock,
            owner: None,
            volume_lease: self.lease,
            lease: COVERED_LEASE,
            priority: Priority::Immediate,
        };
        let result = match self.volumes.try_read(session, read, role).await {
            Err(error) => Err(error),
            Ok(Covered::Granted(hold)) => Ok(Some(hold)),
            Ok(Covered::Busy) => Ok(None),
            Ok(Covered::Unavailable) => {
                let tags = TicketTags {
                    is_for_cache: true,
                    ..TicketTags::default()
                };
                let ticket =
                    session.register(lock.clone(), Kind::Read, 1, None, self.lease.usual, &tags);
                ticket.set_role(role(None));
                OwnedTicket::new(session.clone(), ticket).attempt().await
            }
        };
        match result {
            Ok(hold) => hold.and_then(CachedRead::new).map_or(Refreshed::Busy, Refreshed::Acquired),
            Err(error) if *error.cause() == Cause::Denied => Refreshed::Denied,
            Err(_) => Refreshed::Failed,
        }
    }
}
