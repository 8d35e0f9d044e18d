//! What a ticket is for. This is all that the session knows about caches.
//!
//! | Role | Trusted while | When another ticket waits | Renewed |
//! |---|---|---|---|
//! | `Guard` | Its lease lasts | The application decides | After a third of its lease |
//! | `Volume` | Its lease lasts | It is kept | The same, but not by the standby |
//! | `Generation`, `Entry` | Its lease and its volume lease last | It is released, once no load uses it | Late, if it has the long lease |
//!
//! Losing a cache's hold only costs a request or a load, so it is not reported. After a disconnect,
//! such a hold is not trusted until a renewal confirms it, because a writer's message may be lost.
//!
//! A hold whose volume lease has ended has *lapsed*. Its own state does not change: it is renewed as
//! before, because it can later prove that nothing was written.

use std::fmt::Debug;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;

use super::Ticket;
use super::state::{Phase, TicketState, expiry, trusted_part};
use crate::protocol::Grant;
use crate::protocol::timing::COVERED_LEASE;
use crate::sync::MutexExt;
use crate::sync::atomic::{AtomicU64, Ordering::SeqCst};

#[derive(Debug)]
pub enum Role {
    /// Any lock that the application acquires.
    Guard,
    /// The short lease that covers the long holds of a client's caches.
    Volume {
        /// If the request's lease is longer, that lasts only until the first prompt reply.
        usual_lease: Duration,
        deadline: SharedDeadline,
    },
    /// The read hold on a cache as a whole.
    Generation(CacheHold, SharedDeadline),
    /// The read hold of one value, while it is loaded and while it is cached.
    Entry(CacheHold),
}

#[derive(Debug)]
pub struct CacheHold {
    /// `None` if the hold has a short lease of its own.
    pub volume: Option<Arc<Ticket>>,
    pub observer: Arc<dyn EndObserver>,
}

/// A copy of the time at which a hold ends. Every hit reads it, and would otherwise contend for the
/// ticket's mutex with the hits on all other keys.
#[derive(Debug)]
pub struct SharedDeadline {
    epoch: Instant,
    nanos: AtomicU64,
}

/// Learns that a hold in the background has ended, or that the backend has forgotten a hold.
pub trait EndObserver: Debug + Send + Sync {
    fn on_end(&self, lock: &Arc<str>);
}

impl SharedDeadline {
    /// Starts out in the past.
    pub fn new(now: Instant) -> Self {
        Self {
            epoch: now,
            nanos: AtomicU64::new(0),
        }
    }

    pub(super) fn set(&self, deadline: Option<Instant>) {
        self.nanos.store(deadline.map_or(0, |it| self.nanos_at(it)), SeqCst);
    }

    fn is_after(&self, now: Instant) -> bool {
        self.nanos_at(now) < self.nanos.load(SeqCst)
    }

    fn nanos_at(&self, time: Instant) -> u64 {
        (time - self.epoch).as_nanos() as u64
    }
}

static GUARD: Role = Role::Guard;

impl Ticket {
    /// Only the first call has an effect.
    pub fn set_role(&self, role: Role) {
        let _ = self.role.set(role);
    }

    pub fn role(&self) -> &Role {
        self.role.get().unwrap_or(&GUARD)
    }

    pub fn is_for_cache(&self) -> bool {
        !matches!(self.role(), Role::Guard)
    }

    pub fn is_volume(&self) -> bool {
        matches!(self.role(), Role::Volume { .. })
    }

    /// Returns whether this is a cached value with the long lease, of which there can be millions.
    pub fn is_idle_entry(&self) -> bool {
        matches!(
            self.role(),
            Role::Entry(CacheHold {
                volume: Some(_),
                ..
            })
        ) && self.request.lease == COVERED_LEASE
            && self.was_used()
            && !self.has_guard()
            && !self.must_expire()
    }

    /// Returns the volume lease that covers this hold.
    pub fn volume(&self) -> Option<&Self> {
        self.cache_hold()?.volume.as_deref()
    }

    /// Returns how long the hold blocks others if its client crashes, unless the backend is slow.
    pub fn effective_lease(&self) -> Duration {
        self.volume().unwrap_or(self).usual_lease()
    }

    /// Returns the lease that the next renewal asks for.
    pub fn current_lease(&self) -> Duration {
        match self.is_volume() {
            true => self.lease_in(&self.state.lock_unpoisoned()),
            false => self.request.lease,
        }
    }

    fn lease_in(&self, state: &TicketState) -> Duration {
        match state.is_shortened {
            true => self.usual_lease(),
            false => self.request.lease,
        }
    }

    /// Returns a volume lease to its usual length at the first prompt reply. Call this before the reply
    /// is applied, with its `grant`.
    ///
    /// The lease of a ticket never grows again: a delayed renewal for the short length would then end
    /// it on the backend before it ends here.
    pub(super) fn shorten_if_prompt(
        &self,
        state: &mut TicketState,
        grant: &mut Grant,
        sent_at: Instant,
        now: Instant,
    ) {
        let usual = self.usual_lease();
        if usual == self.request.lease {
            return;
        }
        if !state.is_shortened && now - sent_at < usual / 6 {
            state.is_shortened = true;
            if let Phase::Held(lease) = &mut state.phase {
                lease.expires_at = lease.expires_at.min(expiry(now, usual));
            }
        }
        if state.is_shortened {
            grant.lease = grant.lease.min(usual);
        }
    }

    fn usual_lease(&self) -> Duration {
        match self.role() {
            Role::Volume { usual_lease, .. } => *usual_lease,
            _ => self.request.lease,
        }
    }

    /// Like [`is_held`](Self::is_held), but takes no mutex for a volume lease or a generation that is
    /// held at `now`.
    pub fn is_held_at(&self, now: Instant) -> bool {
        let is_published = |it: &Self| it.shared_deadline().is_some_and(|it| it.is_after(now));
        (is_published(self) && self.volume().is_none_or(is_published)) || self.is_held()
    }

    /// Returns whether the backend should still have the hold, although its volume lease has ended.
    pub fn has_lapsed(&self) -> bool {
        self.volume().is_some_and(|volume| !volume.is_held()) && self.has_own_lease()
    }

    /// Returns whether a covered hold may have been granted to a future that is no longer polled.
    /// Its lease is long, whereas any other such hold expires soon enough by itself.
    pub(super) fn is_unclaimed(&self) -> bool {
        self.volume().is_some_and(|volume| {
            let Phase::Waiting { lease_start } = self.state.lock_unpoisoned().phase else {
                return false;
            };
            lease_start + volume.current_lease() * 2 / 3 < self.now()
        })
    }

    /// Returns how much of the lease is left when its renewal is due.
    pub(super) fn renewal_threshold(&self, state: &TicketState) -> Duration {
        let lease = self.lease_in(state);
        if self.is_volume() {
            // At the usual pace, so that a longer lease does not outlast its cause.
            return trusted_part(lease).saturating_sub(self.usual_lease() / 3);
        }
        if lease != COVERED_LEASE || self.volume().is_none() {
            return lease * 2 / 3;
        }
        // 15% to 45%, because entries that were loaded together would otherwise be due together.
        let mut hasher = DefaultHasher::new();
        self.request.lock.hash(&mut hasher);
        lease * (150 + (hasher.finish() % 300) as u32) / 1000
    }

    pub(super) fn shared_deadline(&self) -> Option<&SharedDeadline> {
        match self.role.get()? {
            Role::Volume { deadline, .. } | Role::Generation(_, deadline) => Some(deadline),
            Role::Guard | Role::Entry(_) => None,
        }
    }

    pub(super) fn cache_hold(&self) -> Option<&CacheHold> {
        match self.role.get()? {
            Role::Generation(hold, _) | Role::Entry(hold) => Some(hold),
            Role::Guard | Role::Volume { .. } => None,
        }
    }

    pub(super) fn notify_observer(&self) {
        if let Some(hold) = self.cache_hold() {
            hold.observer.on_end(&self.request.lock);
        }
    }
}
