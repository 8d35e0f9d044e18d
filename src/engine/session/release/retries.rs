//! The queue of failed releases, which one task repeats until they are answered or have expired.
//!
//! Each release backs off, because thousands that were repeated at the usual interval would keep a
//! worker so busy that it hardly polled for I/O. To notice the end of an outage all the same, the
//! release at the front is sent early every [`RETRY_DELAY`], as the *trial*. If that succeeds, all
//! are due. No release waits for the reply from another shard, which may hang. Those of caches wait for
//! their shard's window.

use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use futures_util::stream::{FuturesUnordered, StreamExt};
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep_until};

use super::{on_answered, priority_of, release_in_window};
use crate::engine::session::Session;
use crate::engine::session::retry::RETRY_DELAY;
use crate::engine::session::ticket::Ticket;
use crate::protocol::{BackendError, MAX_LEASE, Operation, Reply, Result};

/// The longest pause of a release that others may be waiting for, if no trial succeeds.
pub(super) const MAX_BACKOFF: Duration = Duration::from_secs(5);

/// The way into the queue. Its task starts with the first failure.
#[derive(Default)]
pub(super) struct Retries(OnceLock<UnboundedSender<Retry>>);

/// Completes when there is nothing more to wait for. It never carries a value.
pub(super) type Finished = oneshot::Receiver<()>;

struct Retry {
    ticket: Arc<Ticket>,
    first_failed_at: Instant,
    due_at: Instant,
    max_backoff: Duration,
    /// A refusal usually lasts until an operator acts, so such a release makes no trial.
    is_refused: bool,
    needs_warning: bool,
    /// The session of an entry, until the first retry. The request may have failed because the runtime
    /// is shutting down, and the exit releases only what is still registered.
    registered_in: Option<Arc<Session>>,
    /// Dropping it completes [`Finished`].
    _caller: Option<oneshot::Sender<()>>,
}

struct Outcome {
    retry: Retry,
    is_trial: bool,
    reply: Result<Reply>,
}

impl Retries {
    /// Takes over a release whose first request has failed, and unregisters its ticket in the end.
    pub fn add(
        &self,
        session: &Arc<Session>,
        ticket: &Arc<Ticket>,
        error: BackendError,
    ) -> Finished {
        let (caller, finished) = oneshot::channel();
        // A cache's entries are many, and their leases long. So they never stop backing off, and are
        // unregistered early. One that then blocks a waiter is revoked as an orphan. It is still
        // retried, because not every backend reports a waiter twice.
        let is_entry = ticket.volume().is_some();
        let now = Instant::now();
        let retry = Retry {
            ticket: ticket.clone(),
            first_failed_at: now,
            due_at: now,
            max_backoff: if is_entry { MAX_LEASE } else { MAX_BACKOFF },
            is_refused: false,
            needs_warning: ticket.was_used() && !ticket.is_for_cache(),
            registered_in: is_entry.then(|| session.clone()),
            _caller: (!is_entry).then_some(caller),
        };
        if let Some(retry) = retry.after_failure(session, &error) {
            // Fails only if the client is closed.
            let _ = self.0.get_or_init(|| spawn(session)).send(retry);
        }
        finished
    }
}

impl Retry {
    /// Schedules the next attempt, or gives up once the hold must have expired and the server is not
    /// in a recovery wait. A release that only the wait keeps alive is repeated without a backoff.
    ///
    /// Even a refusal is retried if a task has used the hold: the alternative is to block all other
    /// clients, and an unknown error from a proxy may be temporary.
    fn after_failure(mut self, session: &Session, error: &BackendError) -> Option<Self> {
        session.link.on_failure();
        let lifetime = match self.ticket.may_be_kept() {
            true => MAX_LEASE,
            false => self.ticket.request.lease,
        };
        let elapsed = self.first_failed_at.elapsed();
        self.is_refused = matches!(error, BackendError::Permanent(_));
        let warn_after = lifetime.min(session.config.unavailable_after);
        if self.needs_warning && (self.is_refused || elapsed >= warn_after) {
            self.needs_warning = false;
            session.failures.release_failed(&self.ticket.request.lock, error);
        }
        // A recovery wait can outlast a short lease, and a queue entry does not expire with that.
        let has_expired = elapsed >= lifetime && !error.is_recovering();
        if has_expired || (self.is_refused && !self.ticket.was_used()) {
            session.registry.unregister(&self.ticket);
            return None;
        }
        let pause = elapsed.min(self.max_backoff);
        tracing::trace!(
            lock = &*self.ticket.request.lock,
            ?pause,
            "a release backs off"
        );
        self.due_at = self.first_failed_at + lifetime.min(elapsed + pause);
        Some(self)
    }

    async fn send(mut self, session: Arc<Session>, is_trial: bool) -> Outcome {
        let ticket = &self.ticket;
        if let Some(session) = self.registered_in.take() {
            session.registry.unregister(ticket);
        }
        let can_wait = (ticket.is_volume() && !ticket.was_used())
            || (ticket.volume().is_some() && ticket.wanted_for().is_none());
        let reply = if can_wait && !is_trial {
            release_in_window(&session, ticket, priority_of(&session, ticket)).await
        } else {
            // Trials overlap during an outage, and would keep the session alive.
            let backend = session.backend.clone();
            drop(session);
            backend.call(Operation::Release, &ticket.request).await
        };
        Outcome {
            retry: self,
            is_trial,
            reply,
        }
    }
}

fn spawn(session: &Arc<Session>) -> UnboundedSender<Retry> {
    let (sender, receiver) = unbounded_channel();
    session.tasks.spawn(run(Arc::downgrade(session), receiver));
    sender
}

/// Runs until the session is dropped.
async fn run(session: Weak<Session>, mut added: UnboundedReceiver<Retry>) -> Option<()> {
    let (mut queue, mut in_flight) = (Vec::<Retry>::new(), FuturesUnordered::new());
    let mut next_pass = Instant::now();
    loop {
        let is_idle = queue.is_empty();
        tokio::select! {
            biased;
            Some(outcome) = in_flight.next() => settle(&*session.upgrade()?, outcome, &mut queue),
            retry = added.recv() => queue.push(retry?),
            () = sleep_until(next_pass), if !is_idle => {
                let session = session.upgrade()?;
                if let Some(front) = queue.iter().position(|retry| !retry.is_refused) {
                    in_flight.push(queue.remove(front).send(session.clone(), true));
                }
                let now = Instant::now();
                let due = queue.extract_if(.., |retry| retry.due_at <= now);
                in_flight.extend(due.map(|retry| retry.send(session.clone(), false)));
                next_pass = Instant::now() + RETRY_DELAY;
            }
        }
        if is_idle {
            next_pass = Instant::now() + RETRY_DELAY;
        }
    }
}

fn settle(session: &Session, outcome: Outcome, queue: &mut Vec<Retry>) {
    if let Err(error) = &outcome.reply {
        queue.extend(outcome.retry.after_failure(session, error));
        return;
    }
    on_answered(session, &outcome.retry.ticket);
    // Only the trial is a fair sample. If any success counted, a few releases for an unsteady shard
    // would repeat all those for a dead one each time.
    if outcome.is_trial {
        let now = Instant::now();
        queue.iter_mut().for_each(|retry| retry.due_at = now);
    }
}
