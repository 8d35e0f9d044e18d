//! A writer that leaves the queue, so that an unresponsive cache does not stall the readers behind it.
//!
//! `engine::cache::blocked` decides when. This is only the acquire's side of it.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, timeout_at};

use super::OwnedTicket;
use crate::engine::session::waiting::Aside;
use crate::protocol::{Kind, Reply, TicketId};

/// A writer that is about to time out returns for this long, in case the lock has become available.
const FINAL_QUEUE_TIME: Duration = Duration::from_millis(200);

impl OwnedTicket {
    /// Gives a new write ticket a signal that the caller can watch too.
    pub(in crate::engine) fn with_aside(mut self, aside: Arc<Aside>) -> Self {
        self.aside = Some(aside);
        self
    }

    /// Reports a request that was queued or found the lock busy.
    pub(super) fn report_not_granted(&mut self, reply: Reply) {
        let request = &self.ticket.request;
        // A fair writer keeps its place.
        if self.aside.is_none()
            && request.kind == Kind::Write
            && reply != Reply::Busy
            && !TicketId::parse(&request.ticket).is_fair()
        {
            self.aside = Some(Arc::default());
        }
        let observer = &self.session.waiting.observer;
        observer.on_not_granted(&self.session, &self.ticket, reply, self.aside.as_ref());
    }

    /// Returns the writer's signal to step aside, if there is time for that before `deadline`.
    pub(super) fn aside_before(&self, deadline: Instant) -> Option<&Aside> {
        self.aside
            .as_deref()
            .filter(|_| Instant::now() + 2 * FINAL_QUEUE_TIME < deadline)
    }

    /// Leaves the queue, and completes when the writer should join it again.
    pub(super) async fn wait_aside(&mut self, deadline: Instant) {
        // A late release of the same ticket could end the hold that it gets after its return.
        if self.entry.has_requested() {
            self.restart(self.ticket.request.waiter_timeout);
        }
        let Some(aside) = &self.aside else {
            return;
        };
        // A client that closes ends its tickets.
        let returns = async {
            tokio::select! {
                biased;
                () = aside.becomes(false) => {}
                () = self.ticket.woken() => {}
            }
        };
        let last_chance = deadline.checked_sub(FINAL_QUEUE_TIME).unwrap_or(deadline);
        let _ = timeout_at(last_chance, returns).await;
    }
}
