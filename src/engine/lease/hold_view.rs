//! A read-only view of one guard's hold on one name.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, timeout};

use crate::engine::session::ticket::Ticket;
use crate::error::LossReason;

/// Observes a hold without keeping it alive.
#[derive(Clone)]
pub struct HoldView {
    pub ticket: Arc<Ticket>,
    /// The fencing token of the outermost acquire of this name.
    pub token: i64,
    /// The `max_hold` deadline of a re-entry, which does not end the ticket.
    pub deadline: Option<Instant>,
}

impl HoldView {
    pub fn name(&self) -> &str {
        &self.ticket.request.lock
    }

    /// Returns the token, including any increase by a nested multi-lock.
    pub fn current_token(&self) -> i64 {
        self.token.max(self.ticket.promoted_token())
    }

    pub fn remaining(&self) -> Duration {
        self.ticket.remaining().min(self.until_deadline())
    }

    pub fn is_held(&self) -> bool {
        !self.remaining().is_zero()
    }

    pub fn loss_reason(&self) -> Option<LossReason> {
        let is_overdue = self.until_deadline().is_zero();
        self.ticket
            .loss_reason()
            .or(is_overdue.then_some(LossReason::MaxHold))
    }

    pub async fn lost(&self) {
        while self.is_held() {
            let _ = timeout(self.remaining(), self.ticket.lost()).await;
        }
    }

    fn until_deadline(&self) -> Duration {
        self.deadline
            .map_or(Duration::MAX, |deadline| deadline - self.ticket.now())
    }
}
