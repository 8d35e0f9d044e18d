//! The acquire loop: send the request, wait in the queue for a handoff, recheck periodically.

use std::pin::{Pin, pin};
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::OptionFuture;
use tokio::sync::futures::Notified;
use tokio::time::{Instant, sleep, sleep_until};

use super::OwnedTicket;
use super::entry::QueuePosition;
use crate::engine::lease::arrival::Arrival;
use crate::engine::lease::waiters::{MIN_OUTAGE, Waiters};
use crate::engine::session::retry::RETRY_DELAY;
use crate::engine::session::waiting::Aside;
use crate::error::LockError;
use crate::protocol::{BackendError, HANDOFF_LEASE, Operation, Reply, Request};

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
    /// Repeat a request that has failed, after a pause.
    Retry,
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
    /// Known after the first `Queued` reply. Boxed to keep the future small.
    arrival: Option<Box<Arrival>>,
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
                Step::Retry => {
                    Box::pin(sleep(RETRY_DELAY)).await;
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
            Err(BackendError::Transient(_)) => {
                // An outage that began late must not extend the wait by its full limit.
                if requests.sent_at > wait.deadline {
                    requests.outage_limit = requests.outage_limit.min(MIN_OUTAGE);
                }
                Ok(Step::Retry)
            }
            Err(error) => Err(error.into()),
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

impl Requests {
    fn new(wait: &Wait<'_>, unavailable_after: Duration) -> Self {
        let now = Instant::now();
        Self {
            may_queue: wait.deadline > now,
            sent_at: now,
            outage_limit: (wait.deadline - wait.started).max(MIN_OUTAGE).min(unavailable_after),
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
