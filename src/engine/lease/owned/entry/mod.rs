//! What a ticket knows of its entry in the backend's queue. A state machine without I/O.
//!
//! Its inputs are the ticket's requests, and the replies that leave it queued. It decides what the next
//! request says about the entry, and the earliest time of that request.
//!
//! # Rejoining
//!
//! A fair waiter returns to its position after the backend has evicted it or lost its entry. It cannot
//! always know that its entry is missing, so every request after its first `Queued` reply asks the
//! backend to restore it. The backend orders such entries by their tickets' numbers.
//!
//! A ticket returns only once, and after that joins at the back. Otherwise a client that keeps pausing
//! would return to the head each time, and stall the queue there again.
//!
//! # The schedule
//!
//! The interval depends on the lease and the backend: `each_situation_has_its_interval` in `tests.rs`
//! lists the cases. After it, a waiter may [postpone its recheck](super::recheck) while others send theirs.
//! One that relies on an earlier waiter of its client sends a request of its own after
//! [`MAX_DELEGATION`], or later in a large backlog, so that these do not all arrive at once.

#[cfg(test)]
mod tests;

use std::mem;
use std::time::Duration;

use tokio::time::Instant;

use crate::engine::session::waiting::WakeCount;
use crate::protocol::timing::{DELEGATION_GROUPS, MAX_DELEGATION, RECHECK_INTERVAL};
use crate::protocol::{Capabilities, HANDOFF_LEASE, Kind, RELAXED_RECHECK_INTERVAL, Request};

/// A client's rechecks are aligned to ticks, so that the backend can batch them.
const TICKS_PER_INTERVAL: u32 = 6;

/// On a backend without events, a waiter polls after this long for each place up to its own.
const POLL_DELAY_PER_POSITION: Duration = Duration::from_millis(50);

/// The backoff grows in proportion to the places behind the threshold, and is this long at twice the
/// threshold. Different lengths keep the rechecks from arriving in waves.
const BACKOFF_SCALE: Duration = Duration::from_secs(20);

/// Each further group of this many waiters leaves its rechecks to the first for one more interval.
/// Where an entry would [expire](Capabilities::expires_each_waiter) meanwhile, they start over after
/// [`DELEGATION_GROUPS`].
const WAITERS_PER_GROUP: usize = 64;

pub struct QueueEntry {
    has_requested: bool,
    /// When the latest request was answered with `Queued`.
    queued_at: Option<Instant>,
    rejoin: Rejoin,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Rejoin {
    /// No reply has been [`QueuedReply::Restorable`].
    Unavailable,
    /// The value is that of the latest reply.
    Available(WakeCount),
    Used,
}

/// A reply that leaves the ticket in the queue.
#[derive(Clone, Copy)]
pub enum QueuedReply {
    /// The ticket is not fair, or the backend restores no positions.
    Plain,
    /// The backend can return the ticket to its position.
    Restorable,
    /// The entry was missing, and the backend has returned it to its position.
    Restored,
}

/// What a request tells the backend about the entry.
pub struct RequestFlags {
    /// The previous request was answered with `Queued`.
    pub is_queued: bool,
    pub may_rejoin: bool,
}

/// All of the client's waiters have to repeat their requests.
#[derive(PartialEq, Debug)]
pub struct WakeOthers;

/// What determines a ticket's interval, wherever it waits.
pub struct RecheckTiming<'a> {
    pub request: &'a Request,
    /// The latest request has announced the relaxed interval.
    pub is_relaxed: bool,
    /// The client's ticks count from here.
    pub epoch: Instant,
}

/// Where a ticket waits.
#[derive(Clone, Copy)]
pub struct QueuePosition {
    /// In the backend's queue, at the latest reply.
    pub overall: u64,
    /// Among the client's waiters for the lock, when it joined them.
    pub in_client: usize,
}

/// The earliest time of the next request, unless an event comes first.
#[derive(PartialEq, Debug)]
pub enum Recheck {
    /// Only the ticket's own request reveals a handoff, so nothing postpones it.
    Poll { at: Instant },
    Periodic {
        at: Instant,
        /// Until then, the rechecks of any client can postpone it.
        backoff_until: Option<Instant>,
        /// After that, those of its own client can postpone it for this long.
        delegate_for: Duration,
    },
}

impl QueueEntry {
    pub fn new() -> Self {
        Self {
            has_requested: false,
            queued_at: None,
            rejoin: Rejoin::Unavailable,
        }
    }

    /// Records that an acquire sends or resumes a request. Returns whether it is the first to do so.
    pub fn begin_request(&mut self) -> bool {
        !mem::replace(&mut self.has_requested, true)
    }

    pub fn has_requested(&self) -> bool {
        self.has_requested
    }

    /// Until the reply arrives, the ticket is not known to be queued.
    pub fn on_send(&mut self) -> RequestFlags {
        RequestFlags {
            is_queued: self.queued_at.take().is_some(),
            may_rejoin: matches!(self.rejoin, Rejoin::Available(_)),
        }
    }

    #[must_use]
    pub fn on_queued(
        &mut self,
        now: Instant,
        reply: QueuedReply,
        wakes: WakeCount,
    ) -> Option<WakeOthers> {
        self.queued_at = Some(now);
        match reply {
            QueuedReply::Restorable if self.rejoin != Rejoin::Used => {
                self.rejoin = Rejoin::Available(wakes);
                None
            }
            QueuedReply::Plain | QueuedReply::Restorable => None,
            // The client's other entries are probably missing too, and their waiters may not recheck
            // for a long time. A reconnect or an eviction has already woken them, but a flush has not.
            QueuedReply::Restored => {
                let previous = mem::replace(&mut self.rejoin, Rejoin::Used);
                (previous == Rejoin::Available(wakes)).then_some(WakeOthers)
            }
        }
    }

    /// Returns whether other waiters may return to positions ahead of this one, and it to its own.
    pub fn is_ordered_by_number(&self) -> bool {
        self.rejoin != Rejoin::Unavailable
    }

    /// Returns the end of the interval that began with the latest reply, if that was `Queued`.
    pub fn fresh_until(&self, timing: &RecheckTiming) -> Option<Instant> {
        self.queued_at.map(|queued_at| timing.tick_after_interval(queued_at))
    }

    /// Returns the earliest time of the next recheck, and the limits on postponing it.
    pub fn plan(
        &self,
        now: Instant,
        timing: &RecheckTiming,
        backend: &Capabilities,
        position: QueuePosition,
    ) -> Recheck {
        if backend.needs_polling {
            let places = u32::try_from(position.overall + 1).unwrap_or(u32::MAX);
            let delay = timing.interval().min(POLL_DELAY_PER_POSITION * places);
            let at = self.queued_at.map_or(now, |queued_at| queued_at + delay);
            return Recheck::Poll { at };
        }
        let mut group = (position.in_client / WAITERS_PER_GROUP) as u32;
        if backend.expires_each_waiter {
            group %= DELEGATION_GROUPS;
        }
        Recheck::Periodic {
            at: self.fresh_until(timing).map_or(now, |end| end.max(now)),
            backoff_until: self.end_of_backoff(timing, backend, position),
            delegate_for: MAX_DELEGATION + RECHECK_INTERVAL * group,
        }
    }

    fn end_of_backoff(
        &self,
        timing: &RecheckTiming,
        backend: &Capabilities,
        position: QueuePosition,
    ) -> Option<Instant> {
        // A cache's readers and writers act on their positions. Only its own request tells a waiter
        // for a semaphore that it no longer fits, and until then it can block the others.
        if !matches!(timing.request.kind, Kind::Exclusive | Kind::Fair)
            || timing.interval() != RECHECK_INTERVAL
        {
            return None;
        }
        let threshold = backend.backoff_threshold?.get();
        let further_places = u32::try_from(position.overall).ok()?.checked_sub(threshold)?;
        self.queued_at?.checked_add(BACKOFF_SCALE * further_places / threshold)
    }
}

impl RecheckTiming<'_> {
    pub fn interval(&self) -> Duration {
        if self.is_relaxed {
            RELAXED_RECHECK_INTERVAL
        } else if self.request.lease < 3 * HANDOFF_LEASE {
            self.request.handoff_lease() / 10
        } else {
            RECHECK_INTERVAL
        }
    }

    fn tick_after_interval(&self, queued_at: Instant) -> Instant {
        let interval = self.interval();
        let tick = interval.min(RECHECK_INTERVAL) / TICKS_PER_INTERVAL;
        let past_tick = (queued_at - self.epoch).as_nanos() % tick.as_nanos();
        queued_at + interval - Duration::from_nanos(past_tick as u64)
    }
}
