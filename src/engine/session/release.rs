//! Releases that survive cancellation and outages.

use std::mem;
use std::pin::{Pin, pin};
use std::sync::{Arc, Weak};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::stream::{FuturesUnordered, StreamExt};
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};
use tokio::sync::{Notify, Semaphore};
use tokio::task::unconstrained;
use tokio::time::{Instant, sleep, timeout};

use super::Session;
use super::link::Location;
use super::retry::RETRY_DELAY;
use super::shutdown::exit;
use super::ticket::Ticket;
use crate::error::{LossReason, Lost};
use crate::protocol::{BackendError, MAX_LEASE, Operation, PendingReply, Reply, Result};
use crate::runtime::{enter_durable_timers, is_thread_exiting};

/// A refusal usually lasts until an operator acts, so its retries slow down to this interval.
const MAX_REFUSED_RETRY_DELAY: Duration = Duration::from_secs(1);

/// Only this many failing releases probe the backend at the usual interval. The others back off until
/// one succeeds. Thousands would keep a worker thread so busy that it hardly polled for I/O.
const MAX_PROBES: usize = 32;
const MAX_BACKOFF: Duration = Duration::from_secs(5);

/// Thousands of dependent holds can be released at once during an outage. So after this long,
/// only [`MAX_SLOW_RETRIES`] of them are retried at a time.
const DEPENDENT_RETRY_TIME: Duration = Duration::from_millis(500);
const MAX_SLOW_RETRIES: usize = 16;

pub(super) struct Releases {
    /// Receives the releases that no caller waits for.
    unawaited: UnboundedSender<ReleaseAttempts>,
    /// Nothing waits for these permits, so a release that is no longer polled blocks no other.
    probes: Semaphore,
    retry_succeeded: Notify,
    /// Limits the retries of dependent holds' releases that have failed for a while.
    slow_retries: Arc<Semaphore>,
}

/// A release that has been sent. If dropped, it continues in the background.
///
/// Resolves to [`Lost`] if the backend replies that the ticket did not hold the lock.
pub struct PendingRelease(Progress);

enum Progress {
    Running(ReleaseAttempts),
    Done(Result<(), Lost>),
}

/// Waits for the reply to a release, and unregisters its ticket.
pub struct ReleaseAttempts {
    session: Arc<Session>,
    ticket: Arc<Ticket>,
    was_held: bool,
    reply: PendingReply,
    /// `reply` is that of [`retry`].
    is_retrying: bool,
}

impl Releases {
    pub(super) fn new() -> (Self, UnboundedReceiver<ReleaseAttempts>) {
        let (unawaited, receiver) = unbounded_channel();
        let slow_retries = Arc::new(Semaphore::new(MAX_SLOW_RETRIES));
        (
            Self {
                unawaited,
                probes: Semaphore::new(MAX_PROBES),
                retry_succeeded: Notify::new(),
                slow_retries,
            },
            receiver,
        )
    }
}

/// Ends a ticket and sends its release.
pub fn release(session: &Arc<Session>, ticket: &Arc<Ticket>) -> PendingRelease {
    // Counted first, so that a concurrent runtime shutdown either sees this release or is seen.
    ticket.on_release_sent();
    let was_held = ticket.end();
    // Read first, because a runtime shutdown is recorded before it closes the client.
    let is_closed = session.shutdown.is_closed();
    if session.shutdown.is_runtime_gone() {
        exit::release_after_shutdown(session, ticket);
        return PendingRelease(Progress::Done(Ok(())));
    }
    let caller = session.link.locate_caller();
    let is_own = session.link.has_connected() && caller != Location::ForkedChild;
    if !is_own || is_closed || ticket.must_expire() {
        session.registry.unregister(ticket);
        return PendingRelease(Progress::Done(Ok(())));
    }
    let backend = session.backend.clone();
    let reply = if caller == Location::OwnRuntime {
        backend.submit(Operation::Release, &ticket.request)
    } else if is_thread_exiting() {
        let request = ticket.request.clone();
        PendingReply::Call(async move { backend.call(Operation::Release, &request).await }.boxed())
    } else {
        let _timers = enter_durable_timers(session.tasks.runtime());
        backend.submit(Operation::Release, &ticket.request)
    };
    let mut attempts = ReleaseAttempts {
        session: session.clone(),
        ticket: ticket.clone(),
        was_held,
        reply,
        is_retrying: false,
    };
    let is_answered = matches!(attempts.reply, PendingReply::Ready(_));
    let outcome = is_answered.then(|| (&mut attempts).now_or_never()).flatten();
    PendingRelease(outcome.map_or(Progress::Running(attempts), Progress::Done))
}

/// Releases a hold in the background, if it is a cache's and has a waiter.
pub fn yield_to_waiter(session: &Arc<Session>, ticket: &Arc<Ticket>) {
    if ticket.must_yield() {
        release(session, ticket);
    }
}

/// Spawns the task that completes the releases of dropped guards.
pub fn spawn(session: &Session, mut unawaited: UnboundedReceiver<ReleaseAttempts>) {
    session.tasks.spawn(async move {
        let mut pending = FuturesUnordered::new();
        loop {
            tokio::select! {
                biased;
                Some(_) = pending.next() => {}
                next = unawaited.recv() => match next {
                    Some(attempts) => pending.push(attempts),
                    None => return,
                },
            }
        }
    });
}

impl Future for ReleaseAttempts {
    type Output = Result<(), Lost>;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context) -> Poll<Self::Output> {
        let this = &mut *self;
        let _timers = matches!(this.reply, PendingReply::Call(_))
            .then(|| enter_durable_timers(this.session.tasks.runtime()));
        let reply = ready!(unconstrained(&mut this.reply).poll_unpin(cx));
        if !this.is_retrying
            && let Err(error) = reply
        {
            let retries = retry(this.session.clone(), this.ticket.clone(), error);
            (this.reply, this.is_retrying) = (PendingReply::Call(retries.boxed()), true);
            return self.poll(cx);
        }
        if reply.is_ok() && this.session.ensure_open().is_err() {
            this.session.link.on_reply();
        }
        // `NotHeld` proves a loss only if no other release, such as that of `close`, can have
        // overtaken this one. For the same reason, the replies to retries prove nothing.
        let is_lost = matches!(reply, Ok(Reply::NotHeld))
            && !this.is_retrying
            && !this.ticket.has_racing_releases();
        if is_lost && this.was_held {
            this.ticket.report_loss(LossReason::Forgotten);
        }
        this.session.registry.unregister(&this.ticket);
        Poll::Ready(if is_lost { Err(Lost) } else { Ok(()) })
    }
}

/// Repeats a failed release until the backend replies, or the hold must have expired.
///
/// Even a refusal is retried if a task has used the hold: the alternative is to block all other
/// clients, and an unknown error from a proxy may be temporary.
async fn retry(session: Arc<Session>, ticket: Arc<Ticket>, error: BackendError) -> Result<Reply> {
    let started = Instant::now();
    let mut reply = Err(error);
    let lifetime = if ticket.may_be_kept() {
        MAX_LEASE
    } else if ticket.volume().is_some() {
        DEPENDENT_RETRY_TIME
    } else {
        ticket.request.lease
    };
    let was_used = ticket.was_used();
    let patience = lifetime.min(session.config.unavailable_after);
    let (mut delay, mut has_warned) = (RETRY_DELAY, ticket.is_for_cache());
    let releases = &session.releases;
    let mut succeeded = pin!(releases.retry_succeeded.notified());
    let mut probe = None;
    while let Err(error) = &reply {
        let is_refused = matches!(error, BackendError::Permanent(_));
        let elapsed = started.elapsed();
        if was_used && !has_warned && (is_refused || elapsed >= patience) {
            has_warned = true;
            session.failures.release_failed(&ticket.request.lock, error);
        }
        if elapsed >= lifetime || (is_refused && !was_used) {
            break;
        }
        sleep(RETRY_DELAY).await;
        if delay > RETRY_DELAY {
            let _ = timeout(delay - RETRY_DELAY, &mut succeeded).await;
        }
        let max_delay = if is_refused || ticket.volume().is_some() {
            probe = None;
            MAX_REFUSED_RETRY_DELAY
        } else {
            probe = probe.or_else(|| releases.probes.try_acquire().ok());
            if probe.is_some() {
                RETRY_DELAY
            } else {
                MAX_BACKOFF
            }
        };
        delay = max_delay.min(2 * delay);
        // Before the request, which may fail for an outage that ends while it is in flight.
        succeeded.set(releases.retry_succeeded.notified());
        reply = session.backend.call(Operation::Release, &ticket.request).await;
    }
    if reply.is_ok() {
        releases.retry_succeeded.notify_waiters();
    }
    if ticket.volume().is_some() && matches!(reply, Err(BackendError::Transient(_))) {
        let (weak, turns) = (
            Arc::downgrade(&session),
            session.releases.slow_retries.clone(),
        );
        session.tasks.spawn(retry_slowly(weak, turns, ticket));
    }
    reply
}

/// The ticket is no longer registered, so it is revoked as an orphan if a waiter reports it sooner.
/// Not every backend repeats that report.
async fn retry_slowly(session: Weak<Session>, turns: Arc<Semaphore>, ticket: Arc<Ticket>) {
    let started = Instant::now();
    while let Ok(_turn) = turns.acquire().await
        && started.elapsed() < ticket.request.lease
        && let Some(backend) = session.upgrade().map(|session| session.backend.clone())
        && let Err(BackendError::Transient(_)) =
            backend.call(Operation::Release, &ticket.request).await
    {
        sleep(RETRY_DELAY).await;
    }
}

impl Future for PendingRelease {
    type Output = Result<(), Lost>;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context) -> Poll<Self::Output> {
        let outcome = match &mut self.0 {
            Progress::Done(outcome) => *outcome,
            // No reply will arrive, and there is no evidence of a loss.
            Progress::Running(attempts) if attempts.session.shutdown.is_closed() => Ok(()),
            Progress::Running(attempts) => ready!(attempts.poll_unpin(cx)),
        };
        self.0 = Progress::Done(outcome);
        Poll::Ready(outcome)
    }
}

impl Drop for PendingRelease {
    fn drop(&mut self) {
        if let Progress::Running(attempts) = mem::replace(&mut self.0, Progress::Done(Ok(()))) {
            // Fails only if the client is closed.
            let _ = attempts.session.clone().releases.unawaited.send(attempts);
        }
    }
}

#[cfg(test)]
mod tests;
