//! When a waiter repeats its request.
//!
//! A recheck shows that the waiter is alive, makes the backend remove crashed clients, and makes
//! up for a lost event.
//!
//! | Situation | Interval |
//! |---|---|
//! | By default | [`RECHECK_INTERVAL`] |
//! | A lease under 15 s | A tenth of the lease, at most 500 ms |
//! | Very many names that cannot be batched | [`RELAXED_RECHECK_INTERVAL`] |
//! | Far back in a queue in which others recheck | Longer: see [`backoff`](super::backoff) |
//! | A backend without events | Shorter towards the head of the queue |
//!
//! A client's first waiter for a lock rechecks for those behind it. They send a request of their own
//! after [`MAX_DELEGATION`], or later in a large backlog, so that these do not all arrive at once.

use std::time::Duration;

use tokio::time::{Instant, sleep, sleep_until, timeout};

use super::{OwnedTicket, Wait};
use crate::engine::lease::arrival::Arrival;
use crate::protocol::timing::{
    DELEGATION_GROUPS, MAX_DELEGATION, MIN_LEASE_TO_RELAX, RECHECK_INTERVAL,
};
use crate::protocol::{HANDOFF_LEASE, RELAXED_RECHECK_INTERVAL, Request, TicketTags};

/// A client's rechecks are aligned to ticks, so that the backend can batch them.
const TICKS_PER_INTERVAL: u32 = 6;

/// On a backend without events, a waiter polls after this long for each place up to its own.
const POLL_DELAY_PER_POSITION: Duration = Duration::from_millis(50);

/// Each further group of this many waiters leaves its rechecks to the first for one more interval.
/// After [`DELEGATION_GROUPS`] they start over, so that no entry expires.
const WAITERS_PER_GROUP: usize = 64;

/// Where a ticket waits.
pub(super) struct Place<'a> {
    /// In the backend's queue, at the latest reply.
    pub position: u64,
    /// Among the client's waiters for the lock, when it joined them.
    pub rank: usize,
    pub arrival: Option<&'a Arrival>,
}

impl OwnedTicket {
    /// Decides when to recheck after the next request. Returns that request if it differs from the
    /// ticket's own.
    pub(super) fn prepare_request(&self, deadline: Instant) -> Option<Box<Request>> {
        let request = &self.ticket.request;
        let is_relaxed = self.awaits_too_many_names()
            && request.lease >= MIN_LEASE_TO_RELAX
            && outlasts_relaxed_recheck(deadline);
        self.ticket.announce_relaxed(is_relaxed);
        let is_queued_owner = self.queued_at.is_some() && request.owner.is_some();
        let may_rejoin = self.may_rejoin();
        (is_relaxed || is_queued_owner || may_rejoin).then(|| {
            Box::new(Request {
                is_relaxed,
                is_queued_owner,
                may_rejoin,
                ..request.clone()
            })
        })
    }

    fn awaits_too_many_names(&self) -> bool {
        let names = self.session.waiting.awaited_names.get();
        // Without contention, an acquire does not pay for the capabilities.
        names > 0 && {
            let backend = self.session.capabilities();
            backend.prefers_relaxed_rechecks && names > backend.max_names_at_full_rate
        }
    }

    /// Returns whether the backend evicted this waiter because of the round-trip time, and would
    /// keep doing so.
    pub(super) fn is_too_slow_for_short_timeouts(&self, sent_at: Instant) -> bool {
        let request = &self.ticket.request;
        request.has_short_timeouts()
            && self.ticket.was_revoked()
            && sent_at.elapsed() > request.waiter_timeout / 2
    }

    /// Releases the ticket, and continues with a new one: all requests of a ticket have the same terms.
    pub(super) fn restart(&mut self, waiter_timeout: Duration) {
        let tags = TicketTags::of(&self.ticket.request.ticket);
        let ticket = self.session.registry.register(&tags, |ticket| Request {
            ticket,
            waiter_timeout,
            ..self.ticket.request.clone()
        });
        let aside = self.aside.take();
        *self = Self::new(self.session.clone(), ticket);
        self.aside = aside;
    }

    fn recheck_interval(&self) -> Duration {
        let request = &self.ticket.request;
        if self.ticket.is_relaxed() {
            RELAXED_RECHECK_INTERVAL
        } else if request.lease < 3 * HANDOFF_LEASE {
            request.handoff_lease() / 10
        } else {
            RECHECK_INTERVAL
        }
    }

    /// Returns whether a queue position inherited from another task needs no request yet.
    pub(super) fn can_resume_waiting(&self, deadline: Instant) -> bool {
        self.ticket.is_waiting()
            && !self.time_to_recheck().is_zero()
            && self.rechecks_before(deadline)
    }

    /// Returns `false` if the latest request has announced an interval that is too long for `deadline`.
    pub(super) fn rechecks_before(&self, deadline: Instant) -> bool {
        !self.ticket.is_relaxed() || outlasts_relaxed_recheck(deadline)
    }

    fn time_to_recheck(&self) -> Duration {
        let Some(queued_at) = self.queued_at else {
            return Duration::ZERO;
        };
        let interval = self.recheck_interval();
        let tick = interval.min(RECHECK_INTERVAL) / TICKS_PER_INTERVAL;
        let past_tick = (queued_at - self.session.waiting.epoch).as_nanos() % tick.as_nanos();
        queued_at + interval - Duration::from_nanos(past_tick as u64) - Instant::now()
    }

    /// Completes when this ticket should repeat its request.
    pub(super) async fn recheck_due(&self, wait: &Wait<'_>, place: Place<'_>) {
        let interval = self.recheck_interval();
        if self.session.capabilities().needs_polling {
            let places = u32::try_from(place.position + 1).unwrap_or(u32::MAX);
            let delay = interval.min(POLL_DELAY_PER_POSITION * places);
            sleep_until(self.queued_at.unwrap_or(wait.started) + delay).await;
            tracing::trace!(lock = &*self.ticket.request.lock, "a waiter polls");
            return;
        }
        sleep(self.time_to_recheck()).await;
        if self.ticket.is_relaxed() {
            tracing::trace!(
                lock = &*self.ticket.request.lock,
                "a relaxed recheck is due"
            );
        }
        if interval == RECHECK_INTERVAL {
            self.back_off(wait, place.position).await;
        }
        // Only a ticket's own request reveals its position.
        let Some(arrival) = place.arrival.filter(|_| wait.on_queued.is_none()) else {
            return;
        };
        let (waiters, outage_limit) = (wait.waiters, self.session.config.unavailable_after);
        let delegate = async {
            // When the oldest waiter fails, the others must not take its place one at a time.
            while waiters.ensure_outage_within(wait.started, outage_limit).is_ok()
                && let Some(delay) = waiters.recheck_delay(arrival, interval)
            {
                sleep(delay).await;
            }
        };
        let group = (place.rank / WAITERS_PER_GROUP) as u32 % DELEGATION_GROUPS;
        let _ = timeout(MAX_DELEGATION + RECHECK_INTERVAL * group, delegate).await;
    }
}

/// No event announces that a hold has expired, so a waiter has to recheck before its deadline.
fn outlasts_relaxed_recheck(deadline: Instant) -> bool {
    Instant::now() + RELAXED_RECHECK_INTERVAL < deadline
}
