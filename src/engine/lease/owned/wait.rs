//! The acquire loop: send the request, wait in the queue for a handoff, recheck periodically.

use std::mem;
use std::pin::pin;
use std::sync::PoisonError;

use futures_util::future::OptionFuture;
use tokio::runtime::{self, Handle};
use tokio::time::{Instant, sleep, sleep_until};

use super::OwnedTicket;
use crate::engine::lease::waiters::{MIN_OUTAGE, Waiters};
use crate::engine::session::retry::RETRY_DELAY;
use crate::error::LockError;
use crate::protocol::{
    BackendError, HANDOFF_LEASE, Operation, PendingReply, Reply, Request, Result,
};

/// Receives a waiter's queue position.
pub type PositionCallback = dyn Fn(u64) + Send + Sync;

/// The parameters of one task's wait.
#[derive(Clone, Copy)]
pub struct Wait<'a> {
    pub started: Instant,
    /// A deadline that has already passed makes the acquire a single attempt.
    pub deadline: Instant,
    /// The operation that a single attempt sends.
    pub attempt: Operation,
    pub waiters: &'a Waiters,
    pub on_queued: Option<&'a PositionCallback>,
}

impl<'a> Wait<'a> {
    pub fn new(waiters: &'a Waiters, deadline: Instant) -> Self {
        Self {
            started: Instant::now(),
            deadline,
            waiters,
            attempt: Operation::TryAcquire,
            on_queued: None,
        }
    }
}

pub(super) struct InFlight {
    reply: PendingReply,
    sent_at: Instant,
    /// The runtime that owns the request's timers.
    runtime: runtime::Id,
}

impl OwnedTicket {
    /// Waits for the lock and returns a fencing token, or `None` at the deadline.
    ///
    /// The ticket keeps its queue position until it is dropped, so another task can resume
    /// the wait.
    pub async fn acquire(&mut self, wait: &Wait<'_>) -> Result<Option<i64>, LockError> {
        if let Some(token) = self.begin_use() {
            return Ok(Some(token));
        }
        let session = self.session.clone();
        let mut outage_limit = (wait.deadline - wait.started)
            .max(MIN_OUTAGE)
            .min(session.config.unavailable_after);
        let mut last_position = 0;
        let mut counted = None;
        let mut attempted_at = Instant::now();
        let may_queue = wait.deadline > attempted_at;
        let mut session_woken = pin!(session.waiting.woken());
        let mut is_queued = may_queue && self.can_resume_waiting(wait.deadline);
        loop {
            if mem::take(&mut is_queued) {
                counted.get_or_insert_with(|| {
                    wait.waiters.count_queued(&session.waiting.awaited_names)
                });
                // The timers are boxed to keep the future of an uncontended acquire small.
                let search =
                    OptionFuture::from(self.search_for_obstacle(last_position, wait.deadline));
                let found = tokio::select! {
                    biased;
                    () = self.ticket.woken() => None,
                    () = Box::pin(sleep_until(wait.deadline)) => return Ok(None),
                    Some(finding) = search => Some(finding),
                    () = Box::pin(self.recheck_due(wait, last_position)) => None,
                    () = &mut session_woken => None,
                };
                if let Some(token) = self.begin_use() {
                    return Ok(Some(token));
                }
                if found.is_some_and(|finding| !self.on_finding(last_position, finding)) {
                    is_queued = true;
                    continue;
                }
            }
            if may_queue && self.is_aside() {
                Box::pin(self.wait_aside(wait.deadline)).await;
                attempted_at = Instant::now();
            }
            session.ensure_open()?;
            wait.waiters.ensure_outage_within(wait.started, outage_limit)?;
            session_woken.set(session.waiting.woken());

            let is_first_request = !mem::replace(&mut self.has_sent_request, true);
            if !is_first_request {
                attempted_at = Instant::now();
            }
            // A ticket that may already be queued must keep its position.
            let operation = if may_queue || !is_first_request {
                Operation::Acquire
            } else {
                wait.attempt
            };
            self.send(operation, wait.deadline)?;
            let mut reply = self.receive().await;
            if let Ok(Reply::Granted(_)) = reply {
                if let Some(token) = self.begin_use() {
                    wait.waiters.record(attempted_at, &reply);
                    return Ok(Some(token));
                }
                reply = Err(BackendError::transient(
                    "the grant arrived after most of its lease had elapsed",
                ));
            }
            wait.waiters.record(attempted_at, &reply);

            match reply {
                Ok(Reply::Queued { .. }) if self.is_too_slow_for_short_timeouts(attempted_at) => {
                    self.restart(HANDOFF_LEASE);
                    attempted_at = Instant::now();
                }
                Ok(Reply::Queued { position }) => {
                    self.note_queued();
                    is_queued = true;
                    last_position = position;
                    if let Some(on_queued) = wait.on_queued {
                        on_queued(position);
                    }
                }
                // This answers a `TryAcquire` that a cancelled task left in flight. This task may
                // queue, so it sends a request of its own.
                Ok(Reply::Busy) if may_queue => {}
                Ok(rejection) => {
                    // A ticket whose only request was rejected has nothing to release.
                    if is_first_request {
                        self.disown();
                    }
                    return match rejection {
                        Reply::Deadlock => Err(LockError::Deadlock),
                        Reply::LimitMismatch(limit) => Err(LockError::limit_mismatch(
                            &self.ticket.request.lock,
                            self.ticket.request.limit,
                            limit,
                        )),
                        Reply::Size(size) => Err(self.too_heavy(size)),
                        _ => Ok(None),
                    };
                }
                Err(BackendError::Transient(_)) => {
                    // An outage that began late must not extend the wait by its full limit.
                    if attempted_at > wait.deadline {
                        outage_limit = outage_limit.min(MIN_OUTAGE);
                    }
                    Box::pin(sleep(RETRY_DELAY)).await;
                }
                Err(error) => return Err(error.into()),
            }
        }
    }

    /// Sends one request that does not queue, and is not retried. The ticket must be new.
    pub(in crate::engine) async fn attempt(mut self) -> Result<Option<Self>> {
        if self.send(Operation::TryAcquire, Instant::now()).is_err() {
            return Ok(None);
        }
        if self.receive().await? == Reply::Busy {
            self.disown();
        }
        Ok(self.begin_use().map(|_| self))
    }

    /// Sends a request, unless a cancelled task left one in flight that can still be trusted.
    fn send(&mut self, operation: Operation, deadline: Instant) -> Result<(), LockError> {
        let runtime = Handle::current().id();
        let trusted_since = self
            .in_flight()
            .as_ref()
            .and_then(|request| (request.runtime == runtime).then_some(request.sent_at));
        if trusted_since.is_none_or(|sent_at| self.ticket.is_unconfirmed_since(sent_at)) {
            *self.in_flight() = None;
            let sent_at = self.ticket.now();
            let adjusted = self.prepare_request(deadline);
            self.queued_at = None;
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
    async fn receive(&mut self) -> Result<Reply> {
        let request = self.in_flight().as_mut().expect("`send` precedes `receive`");
        let sent_at = request.sent_at;
        let reply = (&mut request.reply).await;
        *self.in_flight() = None;
        if reply.is_ok() {
            self.session.link.on_reply();
        }
        match reply {
            Ok(Reply::Granted(grant)) => self.ticket.on_granted(grant, sent_at),
            Ok(Reply::Queued { .. }) => {
                self.ticket.on_queued(sent_at);
                self.queued_at = Some(Instant::now());
            }
            _ => {}
        }
        if let Ok(reply @ (Reply::Queued { .. } | Reply::Busy)) = reply {
            self.session.waiting.observer.on_not_granted(&self.session, &self.ticket, reply);
        }
        reply
    }

    pub(super) fn in_flight(&mut self) -> &mut Option<InFlight> {
        self.in_flight.get_mut().unwrap_or_else(PoisonError::into_inner)
    }

    fn too_heavy(&self, size: u32) -> LockError {
        let Request { lock, permits, .. } = &self.ticket.request;
        LockError::Refused(format!(
            "invalid weight {permits}: semaphore {lock:?} has been resized to {size}"
        ))
    }
}
