//! A read-only view of one guard's hold on one name.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, timeout};

use super::holder::Holder;
use super::record::GuardId;
use crate::engine::session::ticket::{PinnedTicket, Ticket};
use crate::error::LossReason;
use crate::protocol::Kind;

/// Observes a hold without keeping it alive.
#[derive(Clone)]
pub struct GuardView {
    pub(super) source: Source,
    /// The kind that the guard requested, which can differ from its ticket's.
    pub kind: Kind,
    /// The fencing token of the outermost acquire of this name.
    pub token: i64,
    /// The guard's own `max_hold` deadline or that of an enclosing call, whichever is earlier.
    pub deadline: Option<Instant>,
}

#[derive(Clone)]
pub(super) enum Source {
    Ticket(Arc<Ticket>),
    Holder(Arc<Holder>, GuardId),
}

impl GuardView {
    pub fn name(&self) -> &str {
        match &self.source {
            Source::Ticket(ticket) => &ticket.request.lock,
            Source::Holder(holder, _) => &holder.name,
        }
    }

    pub fn holder(&self) -> Option<(&Arc<Holder>, GuardId)> {
        match &self.source {
            Source::Ticket(_) => None,
            Source::Holder(holder, guard) => Some((holder, *guard)),
        }
    }

    /// Returns the ticket that backs the guard, for use in a request.
    pub fn pin_ticket(&self) -> PinnedTicket {
        self.ticket().pin()
    }

    /// Leaves the hold in the backend until its lease ends.
    pub fn leave_to_expire(&self) {
        self.pin_ticket().leave_to_expire();
    }

    /// Returns the ticket for observing it.
    pub fn ticket(&self) -> Arc<Ticket> {
        match &self.source {
            Source::Ticket(ticket) => ticket.clone(),
            Source::Holder(holder, _) => holder.ticket(),
        }
    }

    /// Returns the token, including any increase by a nested multi-lock or an upgrade.
    pub fn current_token(&self) -> i64 {
        self.holder()
            .and_then(|(holder, guard)| holder.token_of(guard))
            .unwrap_or(self.token)
    }

    /// Reads the clock that leases and deadlines are measured with.
    pub fn now(&self) -> Instant {
        match &self.source {
            Source::Ticket(ticket) => ticket.now(),
            Source::Holder(holder, _) => holder.session.backend.clock()(),
        }
    }

    /// Returns how many permits the guard may use.
    pub fn permits(&self) -> u32 {
        self.ticket().permits()
    }

    /// Returns the length of the lease. For a cache's hold, that is its volume lease.
    pub fn lease(&self) -> Duration {
        self.ticket().effective_lease()
    }

    pub fn remaining(&self) -> Duration {
        let lease = match &self.source {
            Source::Ticket(ticket) => ticket.remaining(),
            Source::Holder(holder, guard) => holder.remaining(*guard),
        };
        lease.min(self.until_deadline())
    }

    pub fn is_held(&self) -> bool {
        let is_held = match &self.source {
            Source::Ticket(ticket) => ticket.is_held(),
            Source::Holder(holder, guard) => holder.is_held_by(*guard),
        };
        is_held && self.deadline.is_none_or(|deadline| self.now() < deadline)
    }

    /// Returns whether the guard has left its holder or reached its deadline. A loss does neither.
    pub fn has_ended(&self) -> bool {
        let has_left =
            |(holder, guard): (&Arc<Holder>, _)| !holder.inspect(|it| it.contains(guard));
        self.holder().is_some_and(has_left) || self.until_deadline().is_zero()
    }

    /// Returns whether only the end of its volume lease keeps the guard from being held.
    pub fn has_lapsed(&self) -> bool {
        let is_valid = |(holder, guard): (&Arc<Holder>, _)| holder.inspect(|it| it.contains(guard));
        self.holder().is_none_or(is_valid) && self.ticket().has_lapsed()
    }

    /// Returns whether this is the guard of a load, and was taken away for a writer.
    pub fn is_evicted(&self) -> bool {
        !self.is_held() && self.holder().is_some_and(|(holder, _)| holder.has_evicted_loads())
    }

    pub fn loss_reason(&self) -> Option<LossReason> {
        let is_overdue = self.until_deadline().is_zero();
        self.ticket().loss_reason().or(is_overdue.then_some(LossReason::MaxHold))
    }

    pub async fn lost(&self) {
        // The ticket also ends when the holder replaces it.
        while self.is_held() {
            let _ = timeout(self.remaining(), self.ticket().lost()).await;
        }
    }

    fn until_deadline(&self) -> Duration {
        self.deadline.map_or(Duration::MAX, |deadline| deadline - self.now())
    }
}
