//! How a waiter far back in a queue backs off, and leaves the rechecks to others.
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
//! Events wake a waiter during its backoff as at any other time. Its last request is old by then, so it
//! confirms a handoff before using it, which takes one more round trip.

use std::time::Duration;

use tokio::time::{Instant, sleep_until};

use super::{OwnedTicket, Wait};
use crate::protocol::timing::RECHECK_INTERVAL;

/// A queue is active if some waiter has sent a request within this time.
const MAX_IDLE_TIME: Duration = Duration::from_millis(250);

const POLL_INTERVAL: Duration = RECHECK_INTERVAL.saturating_sub(MAX_IDLE_TIME);

impl OwnedTicket {
    /// Completes when the waiter has to recheck again, at `until` or sooner.
    pub(super) async fn back_off(&self, wait: &Wait<'_>, position: u64, until: Instant) {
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
}
