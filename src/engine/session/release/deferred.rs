//! The releases of cache entries that wait for the [window](crate::engine::session::window).
//!
//! Such a ticket has ended, but stays registered, so `close` and the program's exit still release it.
//! It is sent at once if a writer waits for it, or if its own client acquires the same name.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use smallvec::SmallVec;

use super::{on_answered, priority_of, release};
use crate::engine::session::Session;
use crate::engine::session::link::Location;
use crate::engine::session::ticket::Ticket;
use crate::engine::session::window::{Job, Priority};
use crate::protocol::{Operation, Result};
use crate::runtime::is_thread_exiting;
use crate::sync::MutexExt;
use crate::sync::atomic::{AtomicBool, Ordering::SeqCst};

type ByName = BTreeMap<Arc<str>, SmallVec<[Arc<Ticket>; 1]>>;

#[derive(Default)]
pub(super) struct Deferred {
    tickets: Mutex<ByName>,
    /// Spares every acquire the mutex.
    has_any: AtomicBool,
}

impl Deferred {
    fn update<T>(&self, change: impl FnOnce(&mut ByName) -> T) -> T {
        let mut tickets = self.tickets.lock_unpoisoned();
        let output = change(&mut tickets);
        self.has_any.store(!tickets.is_empty(), SeqCst);
        output
    }

    fn take(&self, lock: &str) -> Option<Arc<Ticket>> {
        if !self.has_any.load(SeqCst) {
            return None;
        }
        self.update(|tickets| match tickets.get_mut(lock)? {
            several if several.len() > 1 => several.pop(),
            _ => tickets.remove(lock)?.pop(),
        })
    }

    /// Returns how many holds now wait under the ticket's name.
    fn add(&self, ticket: &Arc<Ticket>) -> usize {
        self.update(|tickets| {
            let waiting = tickets.entry(ticket.request.lock.clone()).or_default();
            waiting.retain(|it| !Arc::ptr_eq(it, ticket));
            waiting.push(ticket.clone());
            waiting.len()
        })
    }
}

/// Ends a hold. A cache's entry is released when the window has room, and any other at once.
pub fn defer(session: &Arc<Session>, ticket: &Arc<Ticket>) {
    if !ticket.is_idle_entry()
        || is_thread_exiting()
        || session.link.locate_caller() == Location::ForkedChild
    {
        return drop(release(session, ticket));
    }
    ticket.end();
    let lock = &ticket.request.lock;
    // The holders of a lock are limited in number, so the holds on one key must not pile up.
    let priority = match session.releases.deferred.add(ticket) {
        1 => priority_of(session, ticket),
        _ => Priority::Background,
    };
    // Checked after the insertion, so that a concurrent event either finds the ticket or is seen.
    if ticket.is_contended() {
        return send_now(session, lock);
    }
    let (owner, name) = (session.clone(), lock.clone());
    let job = Job::new(1, |admission| send_once_admitted(owner, name, admission));
    session.in_background(lock, priority, job);
}

/// Sends the deferred releases for `lock`.
pub fn send_now(session: &Arc<Session>, lock: &str) {
    while let Some(ticket) = session.releases.deferred.take(lock) {
        release(session, &ticket);
    }
}

/// Makes the caller responsible for all deferred releases.
pub fn take_all(session: &Session) -> Vec<Arc<Ticket>> {
    session
        .releases
        .deferred
        .update(std::mem::take)
        .into_values()
        .flatten()
        .collect()
}

async fn send_once_admitted(
    session: Arc<Session>,
    lock: Arc<str>,
    mut result: Result<()>,
) -> Result<()> {
    let Some(ticket) = session.releases.deferred.take(&lock) else {
        return Ok(());
    };
    ticket.on_release_sent();
    if result.is_ok() {
        result = session.backend.call(Operation::Release, &ticket.request).await.map(drop);
    }
    match &result {
        Ok(()) => on_answered(&session, &ticket),
        Err(error) => drop(session.releases.retries.add(&session, &ticket, error.clone())),
    }
    result
}
