//! The read hold on a cache as a whole, which lets any process clear the cache.
//!
//! A value is cached only if this hold began before its load, and its entry lapses before the hold is
//! released. A hit checks nothing more, because the entry's ticket follows this one's lease.
//!
//! No lookup waits for the hold: while it cannot be had, values are loaded but not cached. Nor does
//! it wait for a load, so clearing a cache cancels nothing.

use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::{BoxFuture, Shared};

use super::ended::EndedEntries;
use super::generation_policy;
use super::read::CachedRead;
use super::volume::{CoveredRead, Volumes};
use crate::engine::lease::owned::OwnedTicket;
use crate::engine::session::Session;
use crate::engine::session::renewal::renew;
use crate::engine::session::ticket::{Standing, Ticket};
use crate::protocol::{Cause, Kind, Result, TicketTags, generation};
use crate::sync::MutexExt;
use crate::telemetry;

/// The time from one clearing of a cache to the next, as one hold has observed it.
#[derive(Clone)]
pub struct Generation {
    ticket: Option<Arc<Ticket>>,
    /// Unique within the client. A hold inherits it from one that has lapsed but was never removed.
    id: u64,
}

/// One cache's holds on itself: one for each shard and length of lease.
pub struct Generations {
    cache: Arc<str>,
    ended: Arc<EndedEntries>,
    slots: Mutex<Vec<Slot>>,
    /// After `slots`, so that the holds are released before their volume leases.
    pub volumes: Arc<Volumes>,
}

struct Slot {
    lock: Arc<str>,
    lease: Duration,
    /// One that has lapsed stays until it is replaced, so that its successor can continue its generation.
    hold: Option<CachedRead>,
    generation_id: u64,
    /// An ACL denies the lock. Caching goes on without it, as it did before this lock existed.
    is_denied: bool,
    refresh: Option<Shared<BoxFuture<'static, ()>>>,
}

impl Generation {
    /// For a cache that cannot be cleared by other processes.
    pub const ENDLESS: Self = Self {
        ticket: None,
        id: 0,
    };

    /// Returns whether no clearing can have completed since the hold began.
    pub fn is_current(&self) -> bool {
        self.ticket.as_ref().is_none_or(|ticket| ticket.is_held())
    }

    pub fn is_released(&self) -> bool {
        self.ticket.as_ref().is_some_and(|ticket| ticket.is_ended())
    }

    /// Returns whether the hold was given up for a client that clears the cache.
    pub fn is_cleared(&self) -> bool {
        self.ticket.as_ref().is_some_and(|ticket| ticket.is_contended())
    }

    /// Returns whether no clearing came between the two holds.
    pub fn is_same_as(&self, other: &Self) -> bool {
        self.id == other.id
    }

    /// Makes `entry` lapse when this generation ends.
    pub fn limit(&self, entry: &CachedRead) {
        if let Some(ticket) = &self.ticket {
            entry.ticket.also_end_with(ticket.clone());
        }
    }
}

impl Generations {
    pub fn new(cache: Arc<str>, ended: Arc<EndedEntries>) -> Arc<Self> {
        Arc::new(Self {
            cache,
            ended,
            slots: Mutex::default(),
            volumes: Arc::default(),
        })
    }

    /// Returns the generation for a value under the lock `key`, with at most one attempt to hold it.
    pub async fn current(
        self: &Arc<Self>,
        session: &Arc<Session>,
        key: &str,
        lease: Duration,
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
        lease: Duration,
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
                is_denied: false,
                refresh: None,
            });
            slots.len() - 1
        })
    }
}

impl Slot {
    fn generation(&self) -> Option<Generation> {
        Some(Generation {
            ticket: Some(self.hold.as_ref()?.ticket.clone()),
            id: self.generation_id,
        })
    }

    fn valid(&self) -> Option<Generation> {
        if self.is_denied {
            return Some(Generation::ENDLESS);
        }
        let is_valid = self.hold.as_ref()?.ticket.standing() == Standing::Valid;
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
    lease: Duration,
    previous: Option<Arc<Ticket>>,
}

impl Refresh {
    async fn run(self, is_previous_unbroken: Option<impl Future<Output = bool>>) {
        let result = match self.confirm_previous().await {
            true => Ok(None),
            false => self.acquire().await,
        };
        let is_denied = result.as_ref().is_err_and(|error| *error.cause() == Cause::Denied);
        if is_denied {
            telemetry::cache_cannot_be_cleared(&self.lock);
        }
        let hold = result.ok().flatten().and_then(CachedRead::new);
        let is_continued = match is_previous_unbroken.filter(|_| hold.is_some()) {
            Some(is_unbroken) => is_unbroken.await,
            None => false,
        };
        let Some(owner) = self.owner.upgrade() else {
            return;
        };
        let mut slots = owner.slots.lock_unpoisoned();
        let slot = &mut slots[self.index];
        (slot.refresh, slot.is_denied) = (None, is_denied);
        if let Some(hold) = hold.as_ref().filter(|_| !is_continued) {
            slot.generation_id = hold.ticket.sequence;
        }
        let replaced = hold.and_then(|hold| slot.hold.replace(hold));
        drop(slots);
        if let Some(replaced) = replaced {
            replaced.release();
        }
    }

    /// A new hold would do as well, but every entry would then need a new one too.
    async fn confirm_previous(&self) -> bool {
        let Some(ticket) = &self.previous else {
            return false;
        };
        if ticket.standing() == Standing::Unconfirmed {
            renew(self.session.clone(), vec![ticket.clone()]).await;
        }
        ticket.standing() == Standing::Valid
    }

    async fn acquire(&self) -> Result<Option<OwnedTicket>> {
        let Self {
            session,
            lock,
            lease,
            ..
        } = self;
        let policy = || generation_policy(&self.ended);
        let read = CoveredRead {
            lock,
            cache: lock,
            lease: *lease,
            policy: policy(),
        };
        if let Some(covered) = self.volumes.try_read(session, read).await {
            return Ok(Some(covered));
        }
        let tags = TicketTags {
            is_for_cache: true,
            ..TicketTags::default()
        };
        let ticket = session.register(lock.clone(), Kind::Read, 1, None, *lease, &tags);
        ticket.set_policy(policy());
        OwnedTicket::new(session.clone(), ticket).attempt().await
    }
}
