//! Sending one acquiring request, and applying its reply to the ticket.

use std::sync::PoisonError;

use tokio::runtime::{self, Handle};
use tokio::time::Instant;

use super::OwnedTicket;
use super::entry::{QueuedReply, WakeOthers};
use crate::error::LockError;
use crate::protocol::{Operation, PendingReply, Reply, Result, TicketId};

pub(super) struct InFlight {
    reply: PendingReply,
    sent_at: Instant,
    /// The runtime that owns the request's timers.
    runtime: runtime::Id,
}

impl OwnedTicket {
    /// Sends one request that does not queue, and is not retried. The ticket must be new.
    pub(in crate::engine) async fn attempt(self) -> Result<Option<Self>> {
        self.send_attempt().await?.claim_attempt().await
    }

    /// The first half of [`attempt`](Self::attempt), for a task that does not use the hold itself. A
    /// hold that is never claimed is never renewed.
    pub(in crate::engine) async fn send_attempt(mut self) -> Result<Self> {
        if self.send(Operation::TryAcquire, Instant::now()).is_ok()
            && let Some(request) = self.in_flight()
        {
            request.reply = PendingReply::Ready(Ok((&mut request.reply).await?));
        }
        Ok(self)
    }

    /// The second half, which does not wait.
    pub(in crate::engine) async fn claim_attempt(mut self) -> Result<Option<Self>> {
        // The client is closed.
        if self.in_flight().is_none() {
            return Ok(None);
        }
        if self.receive().await? == Reply::Busy {
            self.disown();
        }
        Ok(self.begin_use().map(|_| self))
    }

    /// Sends one request, and keeps the ticket only if that has queued it. The ticket must be new.
    pub(in crate::engine) async fn enqueue(mut self) -> Option<Self> {
        self.send(Operation::Acquire, Instant::now()).ok()?;
        matches!(self.receive().await, Ok(Reply::Queued { .. })).then_some(self)
    }

    /// Requests a hold that no task uses, or extends its lease. It does not queue, and is not retried.
    pub(in crate::engine) async fn hold_unused(&mut self) -> Result<()> {
        if self.send(Operation::TryAcquire, Instant::now()).is_ok() {
            self.receive().await?;
        }
        Ok(())
    }

    /// Sends a request, unless a cancelled task left one in flight that can still be trusted.
    pub(super) fn send(
        &mut self,
        operation: Operation,
        deadline: Instant,
    ) -> Result<(), LockError> {
        let runtime = Handle::current().id();
        let trusted_since = self
            .in_flight()
            .as_ref()
            .and_then(|request| (request.runtime == runtime).then_some(request.sent_at));
        if trusted_since.is_none_or(|sent_at| self.ticket.is_unconfirmed_since(sent_at))
            || !self.rechecks_before(deadline)
        {
            *self.in_flight() = None;
            let sent_at = self.ticket.now();
            let adjusted = self.prepare_request(deadline);
            let request = adjusted.as_deref().unwrap_or(&self.ticket.request);
            let reply = self.session.send(self.session.link.locate(Some(runtime)), |backend| {
                backend.submit(operation, request)
            })?;
            *self.in_flight() = Some(InFlight {
                reply,
                sent_at,
                runtime,
            });
        }
        Ok(())
    }

    /// Awaits the request in flight and applies its reply to the ticket.
    pub(super) async fn receive(&mut self) -> Result<Reply> {
        let request = self.in_flight().as_mut().expect("`send` precedes `receive`");
        let sent_at = request.sent_at;
        let reply = (&mut request.reply).await;
        *self.in_flight() = None;
        match reply {
            Ok(_) => self.session.link.on_reply(),
            Err(_) => self.session.link.on_failure(),
        }
        match reply {
            Ok(Reply::Granted(grant)) => self.ticket.on_granted(grant, sent_at),
            Ok(Reply::Queued { .. }) if self.is_restorable() => {
                self.on_queued(QueuedReply::Restorable, sent_at)
            }
            Ok(Reply::Queued { .. }) => self.on_queued(QueuedReply::Plain, sent_at),
            Ok(Reply::Rejoined { position }) => {
                self.on_queued(QueuedReply::Restored, sent_at);
                // The lock may have been handed to it, and that message can be late or lost.
                if position == 0 {
                    self.ticket.on_recheck();
                }
                return Ok(Reply::Queued { position });
            }
            _ => {}
        }
        reply
    }

    fn is_restorable(&self) -> bool {
        TicketId::parse(&self.ticket.request.ticket).is_fair()
            && self.session.capabilities().restores_positions
    }

    fn on_queued(&mut self, reply: QueuedReply, sent_at: Instant) {
        let waiting = &self.session.waiting;
        if let Some(WakeOthers) = self.entry.on_queued(Instant::now(), reply, waiting.wake_count())
        {
            waiting.wake_all();
        }
        self.ticket.on_queued(sent_at);
    }

    pub(super) fn in_flight(&mut self) -> &mut Option<InFlight> {
        self.in_flight.get_mut().unwrap_or_else(PoisonError::into_inner)
    }
}
