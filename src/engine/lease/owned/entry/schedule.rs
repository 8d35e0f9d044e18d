//! When a waiter repeats its request.
//!
//! The interval depends on the lease and the backend: `each_situation_has_its_interval` in `tests.rs`
//! lists the cases. After it, a waiter far back in a queue may [back off](super::super::backoff).
//!
//! A client's first waiter for a lock rechecks for those behind it. They send a request of their own
//! after [`MAX_DELEGATION`], or later in a large backlog, so that these do not all arrive at once.

use std::time::Duration;

use tokio::time::Instant;

use super::QueueEntry;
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

/// When the next request is due, unless an event comes first.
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

impl QueueEntry {
    /// Returns the end of the interval that began with the latest reply, if that was `Queued`.
    pub fn fresh_until(&self, timing: &RecheckTiming) -> Option<Instant> {
        self.queued_at.map(|queued_at| timing.tick_after_interval(queued_at))
    }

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
