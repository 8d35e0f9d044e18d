//! Releases what a program leaves behind when it exits without `close`.
//!
//! | Exit | Who sends the releases |
//! |---|---|
//! | The client's runtime shuts down | The background thread, through a connection of its own |
//! | A synchronous program drops its last `Client` | The client itself, whose runtime keeps running |
//!
//! A hold whose guard still exists is released only when that guard is dropped, because its work
//! may be running on another thread. Destructors block until the backend has replied, within an
//! [`ExitBudget`]. If the process keeps running, the background thread tries for up to a lease.

use std::collections::HashSet;
use std::sync::{Arc, Mutex, mpsc};
use std::time::{Duration, Instant};
use std::{mem, thread};

use futures_util::stream::{FuturesUnordered, StreamExt};
use tokio::runtime::Handle;
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};
use tokio::time::sleep;

use super::lifecycle::Stage;
use super::{Shutdown, abandon_tickets};
use crate::engine::session::Session;
use crate::engine::session::link::Location;
use crate::engine::session::release::{deferred, release};
use crate::engine::session::retry::retry_transient;
use crate::engine::session::ticket::Ticket;
use crate::protocol::{Backend, BackendError, Operation, Request, Result};
use crate::runtime::{self, EXIT_TIMEOUT, ExitBudget};
use crate::sync::MutexExt;
use crate::sync::atomic::{AtomicBool, Ordering::Relaxed};

/// A runtime drops its tasks one by one, and a round trip for each guard would exhaust the budget.
/// So only this many of the last guards wait. A few, because some guards are never dropped.
const AWAITED_GUARDS: usize = 16;

const MAX_CONCURRENT_RELEASES: usize = 1000;
const POLL_INTERVAL: Duration = Duration::from_millis(2);

pub(super) struct Exit {
    is_runtime_gone: AtomicBool,
    budget: Arc<ExitBudget>,
    /// The sequence numbers of the tickets whose guards have outlived the runtime.
    in_use: Mutex<HashSet<u64>>,
    /// The tickets of a `close` that has not returned.
    closing: Mutex<Vec<Arc<Ticket>>>,
    commands: Mutex<Option<UnboundedSender<Command>>>,
}

enum Command {
    Release(Box<Request>),
    /// Dropped when the releases before it have finished.
    Barrier(mpsc::Sender<()>),
}

impl Exit {
    pub fn new() -> Self {
        Self {
            is_runtime_gone: AtomicBool::new(false),
            budget: ExitBudget::of(&Handle::current()),
            in_use: Mutex::default(),
            closing: Mutex::default(),
            commands: Mutex::default(),
        }
    }

    pub fn remember_closing(&self, tickets: &[Arc<Ticket>]) {
        self.closing.lock_unpoisoned().extend_from_slice(tickets);
    }

    pub fn take_closing(&self) -> Vec<Arc<Ticket>> {
        mem::take(&mut self.closing.lock_unpoisoned())
    }

    pub fn is_runtime_gone(&self) -> bool {
        self.is_runtime_gone.load(Relaxed)
    }

    fn block_while(&self, condition: impl Fn() -> bool) {
        self.budget.spend(|limit| {
            let started = Instant::now();
            while condition() && started.elapsed() < limit {
                thread::sleep(POLL_INTERVAL);
            }
        });
    }

    fn release_in_background(&self, session: &Session, ticket: &Ticket) {
        let needs_release = session.link.has_connected()
            && session.link.locate_caller() != Location::ForkedChild
            && !ticket.must_expire();
        let Some(open) = session.standby.opener().filter(|_| needs_release) else {
            return;
        };
        let mut commands = self.commands.lock_unpoisoned();
        let release = || Command::Release(Box::new(ticket.request.clone()));
        if commands.as_ref().is_none_or(|it| it.send(release()).is_err()) {
            let (sender, receiver) = unbounded_channel();
            let _ = commands.insert(sender).send(release());
            let (backend, standby) = (session.backend.clone(), open.clone());
            let deadline = Instant::now() + session.config.lease;
            runtime::background().spawn(async move {
                let reopened = backend.reopen_for_exit().map(|it| it.backend);
                drop(backend);
                if let Some(backend) = reopened.or_else(|| standby()) {
                    send_releases(&*backend, receiver, deadline).await;
                }
            });
        }
    }

    fn wait_for_background(&self) {
        let Some(commands) = self.commands.lock_unpoisoned().clone() else {
            return;
        };
        let (barrier, passed) = mpsc::channel();
        let _ = commands.send(Command::Barrier(barrier));
        self.budget.spend(|limit| _ = passed.recv_timeout(limit));
    }
}

/// Closes the client because its runtime has shut down, and releases the unused tickets.
pub fn on_runtime_gone(session: &Session) {
    let Shutdown { lifecycle, exit } = &session.shutdown;
    if session.shutdown.is_closed() {
        return;
    }
    exit.is_runtime_gone.store(true, Relaxed);
    lifecycle.advance_to(Stage::Closed);
    let tickets = abandon_tickets(session);
    let mut in_use = exit.in_use.lock_unpoisoned();
    for ticket in tickets.into_iter().chain(exit.take_closing()) {
        if ticket.has_guard() && !ticket.is_release_sent() {
            in_use.insert(ticket.sequence);
        } else {
            exit.release_in_background(session, &ticket);
        }
    }
    drop(in_use);
    exit.wait_for_background();
}

/// Releases a ticket whose guard has outlived the runtime.
pub fn release_after_shutdown(session: &Session, ticket: &Ticket) {
    let exit = &session.shutdown.exit;
    let mut in_use = exit.in_use.lock_unpoisoned();
    if !in_use.remove(&ticket.sequence) {
        return;
    }
    exit.release_in_background(session, ticket);
    let remaining = in_use.len();
    drop(in_use);
    if remaining < AWAITED_GUARDS {
        exit.wait_for_background();
    }
}

/// In a synchronous program, gives up the holds that are idle or in the background, and waits for
/// all releases. The client stays open, because its locks and guards may outlive it.
pub fn release_unused(session: &Arc<Session>) {
    if !runtime::is_fallback(session.tasks.runtime()) || session.shutdown.is_closed() {
        return;
    }
    for ticket in deferred::take_all(session) {
        release(session, &ticket);
    }
    let is_unused = |ticket: &Ticket| ticket.is_held() && !ticket.has_guard();
    let unused = session.registry.filter(is_unused);
    for ticket in &unused {
        // The task that retains an idle hold releases it on contention.
        ticket.on_contended();
        if ticket.is_background() {
            release(session, ticket);
        }
    }
    // A task must not block, least of all on the worker that sends the releases.
    if tokio::task::try_id().is_none() {
        let exit = &session.shutdown.exit;
        exit.block_while(|| unused.iter().any(|ticket| is_unused(ticket)));
        exit.block_while(|| session.registry.any(Ticket::is_release_sent));
    }
}

/// Tickets remain only if a runtime that shuts down drops their releases before the watchdog.
pub fn on_session_dropped(session: &Session) {
    let exit = &session.shutdown.exit;
    for ticket in session.registry.take_all().into_iter().chain(exit.take_closing()) {
        exit.release_in_background(session, &ticket);
    }
    exit.wait_for_background();
}

/// Runs until no further command arrives. No release waits for the reply to an earlier one.
async fn send_releases(
    backend: &dyn Backend,
    mut commands: UnboundedReceiver<Command>,
    deadline: Instant,
) {
    let (mut in_flight, mut barriers) = (FuturesUnordered::new(), Vec::new());
    loop {
        if in_flight.is_empty() {
            barriers.clear();
        }
        let has_room = in_flight.len() < MAX_CONCURRENT_RELEASES;
        tokio::select! {
            Some(_) = in_flight.next() => {}
            Some(command) = commands.recv(), if has_room => match command {
                Command::Release(request) => in_flight.push(async move {
                    retry(deadline, || backend.call(Operation::Release, &request)).await
                }),
                Command::Barrier(barrier) => barriers.push(barrier),
            },
            () = sleep(EXIT_TIMEOUT), if in_flight.is_empty() && !commands.is_closed() => {
                commands.close();
            }
            else => return,
        }
    }
}

/// Gives up at once if the server is down, so that it does not delay the exit.
async fn retry<T, F: Future<Output = Result<T>>>(
    deadline: Instant,
    call: impl Fn() -> F,
) -> Option<T> {
    let started = Instant::now();
    // After the time limit, no destructor is waiting.
    let pause = || {
        if started.elapsed() < EXIT_TIMEOUT {
            POLL_INTERVAL
        } else {
            EXIT_TIMEOUT
        }
    };
    let unless_refused = |error: &BackendError| (!error.is_connection_refused()).then(pause);
    let limit = deadline.saturating_duration_since(started).max(EXIT_TIMEOUT);
    retry_transient(limit, unless_refused, call).await.ok()
}
