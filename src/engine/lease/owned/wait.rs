//! The wait for a lock, from its first request to its grant.
//!
//! [`OwnedTicket::acquire`] is a loop of [steps](Step). It sends a request, which the backend grants,
//! queues or rejects. A queued ticket then sleeps until the backend hands it the lock, its deadline
//! passes, or a [recheck](super::recheck) is due. A recheck is the same request again, and so is the
//! retry after an error.
//!
//! The ticket and its request in flight belong to the `OwnedTicket`, and not to the future. So if a task
//! is cancelled, the next one resumes its wait at the same position.
//!
//! A writer may also step aside: it leaves the queue, so that an unresponsive cache does not stall the
//! readers behind it. `engine::cache::blocked` decides when.
//!
//! Caches and probes need no loop. They send single requests, from [`attempt`](OwnedTicket::attempt) on.

use std::pin::{Pin, pin};
use std::sync::{Arc, PoisonError};
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::OptionFuture;
use tokio::runtime::{self, Handle};
use tokio::sync::futures::Notified;
use tokio::time::{Instant, sleep, sleep_until, timeout_at};

use super::OwnedTicket;
use super::entry::{QueuePosition, QueuedReply, WakeOthers};
use crate::engine::lease::waiters::{Arrival, MIN_OUTAGE, Waiters};
use crate::engine::session::retry::RETRY_DELAY;
use crate::engine::session::waiting::Aside;
use crate::error::LockError;
use crate::protocol::{
    BackendError, HANDOFF_LEASE, Kind, Operation, PendingReply, Reply, Request, Result, TicketId,
};

/// A writer that is about to time out returns for this long, in case the lock has become available.
const FINAL_QUEUE_TIME: Duration = Duration::from_millis(200);

/// After a loss of data, the fair waiters that were queued have this long to return before a newcomer.
const HEAD_START: Duration = Duration::from_millis(400);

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

/// What the loop does next.
enum Step {
    Request,
    Wait {
        position: u64,
    },
    /// Wait outside the queue.
    Aside,
    /// Repeat a request that has failed, after this pause.
    Retry(Duration),
    /// `None` if the lock was still held by others at the deadline.
    Return {
        token: Option<i64>,
    },
}

/// What the requests of one wait have in common.
struct Requests {
    may_queue: bool,
    /// When the latest one was sent.
    sent_at: Instant,
    /// For how long they may fail.
    outage_limit: Duration,
    /// When the first of an unbroken series of failed ones was sent.
    failing_since: Option<Instant>,
    /// Known after the first `Queued` reply. Boxed to keep the future small.
    arrival: Option<Box<Arrival>>,
}

impl Requests {
    fn new(wait: &Wait<'_>, unavailable_after: Duration) -> Self {
        let now = Instant::now();
        Self {
            may_queue: wait.deadline > now,
            sent_at: now,
            outage_limit: (wait.deadline - wait.started).max(MIN_OUTAGE).min(unavailable_after),
            failing_since: None,
            arrival: None,
        }
    }

    fn has_arrived(&self, sequence: u64) -> bool {
        self.arrival.as_ref().is_some_and(|arrival| arrival.is_of(sequence))
    }

    fn record_arrival(&mut self, sequence: u64, position: u64) {
        let arrival =
            Arrival::after_reply(self.arrival.as_deref(), sequence, self.sent_at, position);
        self.arrival = Some(Box::new(arrival));
    }
}

/// A request that has been sent, and whose reply no task has applied yet.
pub(super) struct InFlight {
    reply: PendingReply,
    sent_at: Instant,
    /// The runtime that owns the request's timers.
    runtime: runtime::Id,
}

/// The loop and its steps.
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
        let mut requests = Requests::new(wait, session.config.unavailable_after);
        let mut woken = pin!(session.waiting.woken());
        let mut counted = None;
        let mut step = self.first_step(wait, &requests);
        loop {
            // The timers are boxed to keep the future of an uncontended acquire small.
            step = match step {
                Step::Request => {
                    session.ensure_open()?;
                    woken.set(session.waiting.woken());
                    self.request(wait, &mut requests).await?
                }
                Step::Wait { position } => {
                    let names = &session.waiting.awaited_names;
                    let queued = counted.get_or_insert_with(|| wait.waiters.count_queued(names));
                    let position = QueuePosition {
                        overall: position,
                        in_client: queued.position,
                    };
                    let arrival = requests.arrival.as_deref();
                    self.wait_in_queue(wait, position, arrival, woken.as_mut()).boxed().await
                }
                Step::Aside => {
                    self.wait_aside(wait.deadline).boxed().await;
                    requests.sent_at = Instant::now();
                    Step::Request
                }
                Step::Retry(pause) => {
                    Box::pin(sleep(pause)).await;
                    Step::Request
                }
                Step::Return { token } => return Ok(token),
            }
        }
    }

    /// Continues where the task that last had this ticket left off.
    fn first_step(&self, wait: &Wait<'_>, requests: &Requests) -> Step {
        if self.aside_before(wait.deadline).is_some_and(Aside::get) {
            Step::Aside
        } else if requests.may_queue && self.can_resume_waiting(wait.deadline) {
            Step::Wait { position: 0 }
        } else {
            Step::Request
        }
    }

    async fn request(
        &mut self,
        wait: &Wait<'_>,
        requests: &mut Requests,
    ) -> Result<Step, LockError> {
        wait.waiters.ensure_outage_within(wait.started, requests.outage_limit)?;
        let is_first = self.entry.begin_request();
        if !is_first {
            requests.sent_at = Instant::now();
        }
        // A ticket that may already be queued must keep its position.
        let operation = if requests.may_queue || !is_first {
            Operation::Acquire
        } else {
            wait.attempt
        };
        self.send(operation, wait.deadline)?;
        let mut reply = self.receive().await;
        let token = matches!(reply, Ok(Reply::Granted(_))).then(|| self.begin_use());
        if token == Some(None) {
            reply = Err(BackendError::transient(
                "the grant arrived after most of its lease had elapsed",
            ));
        }
        wait.waiters.record(requests.sent_at, &reply);
        let failing_since = requests.failing_since.take().unwrap_or(requests.sent_at);

        match reply {
            Ok(Reply::Granted(_)) => Ok(Step::Return {
                token: token.flatten(),
            }),
            Ok(Reply::Queued { .. }) if self.is_too_slow_for_short_timeouts(requests.sent_at) => {
                self.restart(HANDOFF_LEASE);
                requests.sent_at = Instant::now();
                Ok(Step::Request)
            }
            Ok(reply @ Reply::Queued { position }) => {
                // Its position also rises when others rejoin ahead of it, so that no longer shows a
                // move to the back. After one, a waiter may recheck for some that are ahead of it.
                if !(self.entry.is_ordered_by_number()
                    && requests.has_arrived(self.ticket.sequence))
                {
                    requests.record_arrival(self.ticket.sequence, position);
                }
                self.report_not_granted(reply);
                self.watch_holders(position, wait.started);
                wait.on_queued.inspect(|on_queued| on_queued(position));
                Ok(Step::Wait { position })
            }
            // This answers a `TryAcquire` that a cancelled task left in flight. This task may queue,
            // so it sends a request of its own.
            Ok(Reply::Busy) if requests.may_queue => Ok(Step::Request),
            Ok(rejection) => {
                let step = self.on_rejected(rejection);
                // A ticket whose only request was rejected has nothing to release.
                if is_first {
                    self.disown();
                }
                step
            }
            Err(error) if error.is_recovering() => {
                Ok(Step::Retry(self.pause_during_recovery(requests.sent_at)))
            }
            Err(error @ BackendError::Transient(_)) => {
                // An outage that began late must not extend the wait by its full limit.
                if requests.sent_at > wait.deadline {
                    requests.outage_limit = requests.outage_limit.min(MIN_OUTAGE);
                }
                // Any reply ends the outage that the lock's waiters share. But a server whose grants
                // do not count still answers their rechecks.
                if requests.sent_at - failing_since > requests.outage_limit {
                    return Err(error.into());
                }
                requests.failing_since = Some(failing_since);
                Ok(Step::Retry(RETRY_DELAY))
            }
            Err(error) => Err(error.into()),
        }
    }

    /// `woken` completes when all of the client's waiters have to repeat their requests.
    async fn wait_in_queue(
        &mut self,
        wait: &Wait<'_>,
        position: QueuePosition,
        arrival: Option<&Arrival>,
        woken: Pin<&mut Notified<'_>>,
    ) -> Step {
        let must_step_aside = self.aside_before(wait.deadline).map(|aside| async {
            aside.becomes(true).await;
            self.aside_before(wait.deadline)
        });
        let step = tokio::select! {
            biased;
            () = self.ticket.woken() => Step::Request,
            () = sleep_until(wait.deadline) => return Step::Return { token: None },
            Some(Some(_)) = OptionFuture::from(must_step_aside) => Step::Aside,
            () = self.recheck_due(wait, position, arrival) => Step::Request,
            () = woken => Step::Request,
        };
        self.begin_use().map_or(step, |token| Step::Return { token: Some(token) })
    }

    /// The backend usually has waited already, until the server was ready.
    fn pause_during_recovery(&self, sent_at: Instant) -> Duration {
        let is_newcomer = self.is_restorable() && !self.entry.is_ordered_by_number();
        if is_newcomer {
            HEAD_START
        } else {
            RETRY_DELAY.saturating_sub(sent_at.elapsed())
        }
    }

    fn on_rejected(&mut self, rejection: Reply) -> Result<Step, LockError> {
        let Request { lock, limit, .. } = &self.ticket.request;
        match rejection {
            Reply::Deadlock => Err(LockError::Deadlock),
            Reply::LimitMismatch(actual) => Err(LockError::limit_mismatch(lock, *limit, actual)),
            Reply::Size(size) => Err(self.too_heavy(size)),
            _ => {
                self.report_not_granted(Reply::Busy);
                Ok(Step::Return { token: None })
            }
        }
    }

    fn too_heavy(&self, size: u32) -> LockError {
        let Request { lock, permits, .. } = &self.ticket.request;
        LockError::Refused(format!(
            "invalid weight {permits}: semaphore {lock:?} has been resized to {size}"
        ))
    }
}

/// Sending one request, and applying its reply to the ticket.
impl OwnedTicket {
    /// Sends a request, unless a cancelled task left one in flight that can still be trusted.
    fn send(&mut self, operation: Operation, deadline: Instant) -> Result<(), LockError> {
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
    async fn receive(&mut self) -> Result<Reply> {
        let request = self.in_flight().as_mut().expect("`send` precedes `receive`");
        let sent_at = request.sent_at;
        let reply = (&mut request.reply).await;
        *self.in_flight() = None;
        match reply {
            Ok(_) => self.session.link.on_reply(),
            // A server that waits for its holders has replied.
            Err(ref error) if error.is_recovering() => self.session.link.on_reply(),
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

/// Stepping aside, which only a writer that is not fair does.
impl OwnedTicket {
    /// Gives a new write ticket a signal that the caller can watch too.
    pub(in crate::engine) fn with_aside(mut self, aside: Arc<Aside>) -> Self {
        self.aside = Some(aside);
        self
    }

    /// Reports a request that was queued or found the lock busy.
    fn report_not_granted(&mut self, reply: Reply) {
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
    fn aside_before(&self, deadline: Instant) -> Option<&Aside> {
        self.aside
            .as_deref()
            .filter(|_| Instant::now() + 2 * FINAL_QUEUE_TIME < deadline)
    }

    /// Leaves the queue, and completes when the writer should join it again.
    async fn wait_aside(&mut self, deadline: Instant) {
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

/// Single requests without the loop, for the tickets of caches and probes.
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
}
