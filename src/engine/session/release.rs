//! Releases that survive cancellation and outages.
//!
//! A release is sent at once. Its caller awaits the reply, or else the client's task does. If the
//! request fails, the [`retries`] take over. Only those of a cache's entries can be [`deferred`].

pub mod deferred;
mod retries;

use std::mem;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use futures_util::FutureExt;
use futures_util::stream::{FuturesUnordered, StreamExt};
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};
use tokio::task::unconstrained;

use self::deferred::Deferred;
use self::retries::{Finished, Retries};
use super::Session;
use super::link::Location;
use super::shutdown::exit;
use super::ticket::Ticket;
use super::window::Priority;
use crate::error::{LossReason, Lost};
use crate::protocol::{BackendError, Kind, Operation, PendingReply, Reply};
use crate::runtime::{enter_durable_timers, is_thread_exiting};

pub(super) struct Releases {
    /// Receives the releases that no caller waits for.
    unawaited: UnboundedSender<ReleaseAttempts>,
    retries: Retries,
    deferred: Deferred,
}

/// A release that has been sent. If dropped, it continues in the background.
///
/// Resolves to [`Lost`] if the backend replies that the ticket did not hold the lock.
pub struct PendingRelease(Progress);

enum Progress {
    Running(ReleaseAttempts),
    Done(Result<(), Lost>),
}

/// Waits until a release is answered or given up, and keeps the session alive until then.
pub struct ReleaseAttempts {
    session: Arc<Session>,
    ticket: Arc<Ticket>,
    was_held: bool,
    attempt: Attempt,
}

enum Attempt {
    First(PendingReply),
    Retrying(Finished),
}

impl Releases {
    pub(super) fn new() -> (Self, UnboundedReceiver<ReleaseAttempts>) {
        let (unawaited, receiver) = unbounded_channel();
        let releases = Self {
            unawaited,
            retries: Retries::default(),
            deferred: Deferred::default(),
        };
        (releases, receiver)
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
    let is_answered = matches!(reply, PendingReply::Ready(_));
    let mut attempts = ReleaseAttempts {
        session: session.clone(),
        ticket: ticket.clone(),
        was_held,
        attempt: Attempt::First(reply),
    };
    let outcome = is_answered.then(|| (&mut attempts).now_or_never()).flatten();
    PendingRelease(outcome.map_or(Progress::Running(attempts), Progress::Done))
}

/// Releases a hold in the background, if it is a cache's and has a waiter.
pub fn yield_to_waiter(session: &Arc<Session>, ticket: &Arc<Ticket>) {
    if ticket.must_yield() {
        release(session, ticket);
    }
}

/// Only a covered hold can wait for a quiet server, and only if a writer is sure to ask for it again.
fn priority_of(session: &Session, ticket: &Ticket) -> Priority {
    match ticket.volume().is_some() && session.capabilities().repeats_contention_events {
        true => Priority::Release,
        false => Priority::Background,
    }
}

/// Sends one request to release an ended ticket, when the window has room.
pub(super) async fn release_in_window(
    session: &Arc<Session>,
    ticket: &Arc<Ticket>,
    priority: Priority,
) -> Result<Reply, BackendError> {
    let (backend, hold) = (session.backend.clone(), ticket.clone());
    let request = async move { backend.call(Operation::Release, &hold.request).await };
    session.in_window(&ticket.request.lock, priority, request).await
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
        let pending = match &mut this.attempt {
            Attempt::First(pending) => pending,
            // The first request may have been executed, so the reply to a retry proves no loss.
            Attempt::Retrying(finished) => {
                return unconstrained(finished).poll_unpin(cx).map(|_| Ok(()));
            }
        };
        let _timers = matches!(pending, PendingReply::Call(_))
            .then(|| enter_durable_timers(this.session.tasks.runtime()));
        let reply = match ready!(unconstrained(pending).poll_unpin(cx)) {
            Ok(reply) => reply,
            Err(error) => {
                let retries = &this.session.releases.retries;
                this.attempt = Attempt::Retrying(retries.add(&this.session, &this.ticket, error));
                return self.poll(cx);
            }
        };
        // `NotHeld` proves a loss only if no other release, such as that of `close`, can have
        // overtaken this one.
        let is_lost = reply == Reply::NotHeld && !this.ticket.has_racing_releases();
        if is_lost && this.was_held {
            this.ticket.report_loss(LossReason::Forgotten);
            let request = &this.ticket.request;
            if request.kind == Kind::Write && this.ticket.was_used() {
                this.session.waiting.observer.on_write_interrupted(&this.session, &request.lock);
            }
        }
        on_answered(&this.session, &this.ticket);
        Poll::Ready(if is_lost { Err(Lost) } else { Ok(()) })
    }
}

fn on_answered(session: &Session, ticket: &Ticket) {
    // `close` goes on waiting while replies arrive.
    if session.ensure_open().is_err() {
        session.link.on_reply();
    }
    session.registry.unregister(ticket);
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
