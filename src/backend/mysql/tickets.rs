//! What the current session knows about its client's holds and waiters.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::time::Duration;

use crate::protocol::{MAX_LEASE, Operation, Reply, Request};

/// About this many waiters per round of rechecks get a current queue position from the server.
const FORWARDED_RECHECKS: usize = 32;

#[derive(Default)]
pub struct Tickets {
    holds: HashSet<Arc<str>>,
    waiters: HashMap<Arc<str>, Waiter>,
    waiters_per_lock: HashMap<Arc<str>, usize>,
}

struct Waiter {
    lock: Arc<str>,
    position: u64,
    lease: Duration,
}

impl Tickets {
    pub fn record(&mut self, operation: Operation, request: &Request, reply: Reply) {
        let ticket = &request.ticket;
        match (operation, reply) {
            // A waiter's renewal fails without affecting its queue entry.
            (Operation::Renew | Operation::Assign, Reply::NotHeld) => {
                self.holds.remove(ticket);
                return;
            }
            (Operation::PrepareDetach, _) | (Operation::Detach, Reply::Busy) => return,
            (Operation::Transfer, _) => self.forget(request.owner_or_ticket()),
            _ => {}
        }
        self.forget(ticket);
        match reply {
            Reply::Queued { position } => {
                let (lock, lease) = (request.lock.clone(), request.lease);
                *self.waiters_per_lock.entry(lock.clone()).or_default() += 1;
                self.waiters.insert(
                    ticket.clone(),
                    Waiter {
                        lock,
                        position,
                        lease,
                    },
                );
            }
            Reply::Granted(_) if !operation.keeps_hold() => {
                self.holds.insert(ticket.clone());
            }
            _ => {}
        }
    }

    fn forget(&mut self, ticket: &str) {
        self.holds.remove(ticket);
        self.invalidate_waiter(ticket);
    }

    /// Ensures that the ticket's next request reaches the server.
    pub fn invalidate_waiter(&mut self, ticket: &str) {
        if let Some(Waiter { lock, .. }) = self.waiters.remove(ticket)
            && let Some(count @ 2..) = self.waiters_per_lock.remove(&lock)
        {
            self.waiters_per_lock.insert(lock, count - 1);
        }
    }

    /// Replies to a waiter's periodic recheck without a request, if the client has many waiters.
    /// Only the position can be out of date: any other change produces an event.
    pub fn cached_reply(&self, operation: Operation, request: &Request) -> Option<Reply> {
        let &Waiter { position, .. } = self.waiters.get(&request.ticket)?;
        let is_forwarded = fastrand::usize(..self.waiters.len()) < FORWARDED_RECHECKS;
        (operation == Operation::Acquire && !is_forwarded).then_some(Reply::Queued { position })
    }

    /// Returns how long the client's waiters outlive its last heartbeat: half the shortest lease,
    /// including the leases of requests that may be about to queue.
    pub fn waiter_timeout(&self, new_leases: impl Iterator<Item = Duration>) -> Duration {
        let leases = self.waiters.values().map(|waiter| waiter.lease);
        leases.chain(new_leases).min().unwrap_or(MAX_LEASE) / 2
    }

    pub fn is_waiting(&self, ticket: &str) -> bool {
        self.waiters.contains_key(ticket)
    }

    pub fn waits_for(&self, lock: &str) -> bool {
        self.waiters_per_lock.contains_key(lock)
    }

    pub fn has_waiters(&self) -> bool {
        !self.waiters.is_empty()
    }

    pub fn is_empty(&self) -> bool {
        self.holds.is_empty() && self.waiters.is_empty()
    }
}
