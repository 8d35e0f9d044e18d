//! Waiting for an absent fair waiter, as the lock script's `includes/grace.lua` does.

use tokio::time::Instant;

use super::{Entry, Hold, LockState};
use crate::protocol::timing::GRACE_PERIOD;
use crate::protocol::{Event, TicketId};

impl LockState {
    /// Returns when the grace period of the waiter's client ends, if it has one.
    pub(super) fn grace_of(&self, waiter: &Entry) -> Option<Instant> {
        let mut periods = self.grace_periods.iter();
        let period = periods.find(|it| it.entry.client() == waiter.client())?;
        Some(period.expires_at)
    }

    /// Returns whether an acquire by `caller` is a sign of life from a client's waiters. The head has to
    /// send its own.
    pub(super) fn is_sign_of_life(&self, caller: &Entry, client: &str) -> bool {
        let own_head = self.queue.front().filter(|head| head.client() == client);
        caller.client() == client && own_head.is_none_or(|head| head.ticket() == caller.ticket())
    }

    /// A head that leaves the queue ends its client's grace period.
    pub(super) fn end_grace_of_head(&mut self, leaving_ticket: &str) {
        if let Some(head) = self.queue.front().filter(|it| it.ticket() == leaving_ticket) {
            self.grace_periods.retain(|it| it.entry.client() != head.client());
        }
    }

    /// Starts the grace period of the head's client, and tells the first connected waiter of another
    /// client. Returns when it ends.
    pub(super) fn stall(&mut self) -> Instant {
        let mut entry = self.queue[0].clone();
        entry.request.ticket = format!("{}:0.grace", entry.client()).into();
        let expires_at = entry.end_of_new_grace();
        let is_present = |it: &&Entry| it.client() != entry.client() && !it.events.is_closed();
        if let Some(waiter) = self.queue.iter().find(is_present) {
            waiter.notify_stalled(expires_at);
        }
        self.grace_periods.push(Hold { entry, expires_at });
        expires_at
    }
}

impl Entry {
    pub(super) fn is_fair(&self) -> bool {
        TicketId::parse(self.ticket()).is_fair()
    }

    /// An acquire by `caller` shows that its client is there, even if it receives no events.
    pub(super) fn is_present(&self, caller: Option<&Entry>) -> bool {
        !self.events.is_closed() || caller.is_some_and(|it| it.client() == self.client())
    }

    pub(super) fn end_of_new_grace(&self) -> Instant {
        Instant::now() + GRACE_PERIOD.min(self.request.waiter_timeout)
    }

    pub(super) fn notify_stalled(&self, until: Instant) {
        let _ = self.events.send(Event::Stalled {
            lock: self.request.lock.clone(),
            ticket: self.request.ticket.clone(),
            remaining: until - Instant::now(),
        });
    }
}
