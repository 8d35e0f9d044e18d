//! A waiter's rechecks: the requests that it repeats while it is queued.
//!
//! A recheck shows that the waiter is alive, makes the backend remove crashed clients, and makes up for
//! a lost event. The ticket's [entry](super::entry) gives the earliest time of each.
//! [`OwnedTicket::recheck_due`] sleeps until then, and longer for as long as other waiters recheck in its
//! place: first those of any client, and then those of its own.
//!
//! # Backoff: leaving the rechecks to any client
//!
//! A recheck searches the queue, so the cost of all rechecks grows with the square of its length. But
//! any waiter's recheck removes the crashed clients for all. So a waiter behind the
//! [threshold](crate::protocol::Capabilities::backoff_threshold) backs off: it only polls the queue's
//! idle time, which takes constant time. Its position alone would prove nothing, because the waiters
//! ahead may have left or crashed since.
//!
//! | The backoff ends when | So that |
//! |---|---|
//! | A poll finds an idle time of [`MAX_IDLE_TIME`] or more | The queue is never idle for longer than a recheck interval |
//! | A poll or another request for the lock fails | An outage is reported as for any waiter |
//! | The backend asks the waiter for a sign of life | It keeps its place at the head |
//! | It has lasted 20 ms for each place behind the threshold | The waiter learns its position, and restores an entry that the backend has lost |
//!
//! A client's waiters for one lock share each poll. If the task that sent it is suspended, the others
//! use the previous result for one more interval.
//!
//! On Redis, a poll reads the queue's `PTTL`. It also sends `HDEL K absent:0`, which changes
//! nothing but fails on a demoted primary.
//!
//! Events wake a waiter during its backoff as at any other time. Its last request is old by then, so it
//! confirms a handoff before using it, which takes one more round trip.
//!
//! # Delegation: leaving them to an earlier waiter of the same client
//!
//! A client's first waiter for a lock rechecks for those behind it. [`Waiters`] knows which that is. The
//! entry limits how long the others rely on it.
//!
//! That limit is 30 s at a time. In a large backlog, each further group of 64 waiters adds 1.5 s.
//! On PostgreSQL, the groups add at most 13.5 s, which stays within the minute for which it keeps a
//! waiter's row.
//!
//! [`Waiters`]: crate::engine::lease::waiters::Waiters

use std::time::Duration;

use tokio::time::{Instant, sleep, sleep_until, timeout};

use super::entry::{QueuePosition, Recheck, RecheckTiming};
use super::{OwnedTicket, Wait};
use crate::engine::lease::waiters::Arrival;
use crate::protocol::timing::{MIN_LEASE_TO_RELAX, RECHECK_INTERVAL};
use crate::protocol::{RELAXED_RECHECK_INTERVAL, Request, TicketTags};

/// A queue is active if some waiter has sent a request within this time.
const MAX_IDLE_TIME: Duration = Duration::from_millis(250);

const POLL_INTERVAL: Duration = RECHECK_INTERVAL.saturating_sub(MAX_IDLE_TIME);

/// Sleeping until the next recheck.
impl OwnedTicket {
    /// Completes when this ticket should repeat its request.
    pub(super) async fn recheck_due(
        &self,
        wait: &Wait<'_>,
        position: QueuePosition,
        arrival: Option<&Arrival>,
    ) {
        let lock = &*self.ticket.request.lock;
        let plan = self.entry.plan(
            Instant::now(),
            &self.timing(),
            &self.session.capabilities(),
            position,
        );
        match plan {
            Recheck::Poll { at } => {
                sleep_until(at).await;
                tracing::trace!(lock, "a waiter polls");
            }
            Recheck::Periodic {
                at,
                backoff_until,
                delegate_for,
            } => {
                sleep_until(at).await;
                if self.ticket.is_relaxed() {
                    tracing::trace!(lock, "a relaxed recheck is due");
                }
                if let Some(until) = backoff_until {
                    self.back_off(wait, position.overall, until).await;
                }
                // Only a ticket's own request reveals its position.
                if let Some(arrival) = arrival.filter(|_| wait.on_queued.is_none()) {
                    let _ = timeout(delegate_for, self.delegate(wait, arrival)).await;
                }
            }
        }
    }

    /// Completes when the waiter has to recheck again, at `until` or sooner.
    async fn back_off(&self, wait: &Wait<'_>, position: u64, until: Instant) {
        while Instant::now() < until
            && !self.ticket.was_wanted()
            && let Some(next_poll) = self.poll_idle_time(wait).await
        {
            tracing::trace!(lock = &*self.ticket.request.lock, "a waiter backs off");
            wait.on_queued.inspect(|on_queued| on_queued(position));
            sleep_until(next_poll.min(until)).await;
        }
    }

    /// Returns when to poll again, or `None` unless the queue is active.
    async fn poll_idle_time(&self, wait: &Wait<'_>) -> Option<Instant> {
        let (waiters, now) = (wait.waiters, Instant::now());
        if waiters.begin_poll(now, POLL_INTERVAL) {
            let idle_time = self.session.backend.queue_idle_time(&self.ticket.request.lock).await;
            // Only a request to the script can end an outage.
            if idle_time.is_err() {
                waiters.record(now, &idle_time);
            }
            waiters.end_poll(matches!(idle_time, Ok(Some(idle_time)) if idle_time < MAX_IDLE_TIME));
        }
        waiters.next_poll()
    }

    /// Completes when none of the client's tickets rechecks for this one.
    async fn delegate(&self, wait: &Wait<'_>, arrival: &Arrival) {
        let (waiters, outage_limit) = (wait.waiters, self.session.config.unavailable_after);
        // When the oldest waiter fails, the others must not take its place one at a time.
        while waiters.ensure_outage_within(wait.started, outage_limit).is_ok()
            && let Some(delay) = waiters.recheck_delay(arrival, self.timing().interval())
        {
            sleep(delay).await;
        }
    }

    fn timing(&self) -> RecheckTiming<'_> {
        RecheckTiming {
            request: &self.ticket.request,
            is_relaxed: self.ticket.is_relaxed(),
            epoch: self.session.waiting.epoch,
        }
    }
}

/// The interval that a request announces, and whether the waiter can keep to it.
impl OwnedTicket {
    /// Decides when to recheck after the next request. Returns that request if it differs from the
    /// ticket's own.
    pub(super) fn prepare_request(&mut self, deadline: Instant) -> Option<Box<Request>> {
        let request = &self.ticket.request;
        let is_relaxed = self.awaits_too_many_names()
            && request.lease >= MIN_LEASE_TO_RELAX
            && outlasts_relaxed_recheck(deadline);
        self.ticket.announce_relaxed(is_relaxed);
        let flags = self.entry.on_send();
        let is_queued_owner = flags.is_queued && request.owner.is_some();
        let may_rejoin = flags.may_rejoin;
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

    /// Returns whether a queue position inherited from another task needs no request yet.
    pub(super) fn can_resume_waiting(&self, deadline: Instant) -> bool {
        self.ticket.is_waiting()
            && self.entry.fresh_until(&self.timing()).is_some_and(|end| Instant::now() < end)
            && self.rechecks_before(deadline)
    }

    /// Returns `false` if the latest request has announced an interval that is too long for `deadline`.
    pub(super) fn rechecks_before(&self, deadline: Instant) -> bool {
        !self.ticket.is_relaxed() || outlasts_relaxed_recheck(deadline)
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
}

/// No event announces that a hold has expired, so a waiter has to recheck before its deadline.
fn outlasts_relaxed_recheck(deadline: Instant) -> bool {
    Instant::now() + RELAXED_RECHECK_INTERVAL < deadline
}
