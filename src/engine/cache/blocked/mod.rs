//! Clears the way for this client's waiters when a cache does not release a lock.
//!
//! One task lists the blocked locks, and passes each listing to that lock's [`state`]. It also revokes
//! the holds of crashed readers. A covered hold has a long lease, but its client trusts it only while
//! it holds the volume lease that the ticket names. So the hold can be revoked once that is free. No
//! volume lease is acquired twice, so it does not matter how late the revocation arrives.
//!
//! This runs in the background, so a writer that gives up early still clears the way for its retry.
//!
//! # The rules of the protocol
//!
//! A writer at the head of the queue:
//!
//! 1. Inspects the lock if it is still blocked after a short delay, or its `try` has failed. It
//!    inspects the lock even if it has given up by then.
//! 2. Sends `try` for a read lock on the volume lease of each covered hold. If that is granted, it
//!    releases it, and revokes the covered hold with `end`.
//! 3. Repeats this while a covered hold remains. No new one is granted while the writer is queued.
//!
//! The reader's view of the volume lease ends before the server's, so a revoked hold is no longer
//! in use. A writer that skips these steps is still correct, but waits for the long lease after a
//! crash. Readers and writers further back in the queue therefore take these steps too, but less
//! often.

mod state;

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::sync::{Arc, Mutex, MutexGuard, Weak};
use std::time::Duration;

use tokio::sync::Notify;
use tokio::time::{Instant, timeout_at};

use self::state::{Blocked, FEW_HOLDS, Listing, Scope, Suspect, Waiter, is_for_cache};
use super::timing::{FIRST_CHECK, POLL_INTERVAL, REVOKE_INTERVAL};
use crate::engine::session::Session;
use crate::engine::session::release::release;
use crate::engine::session::ticket::Ticket;
use crate::engine::session::waiting::Aside;
use crate::protocol::{Backend, Feature, Kind, Operation, Reply, Request, TicketId, TicketTags};
use crate::runtime::join_all;
use crate::sync::MutexExt;
use crate::telemetry;

#[derive(Default)]
pub struct BlockedLocks {
    state: Mutex<State>,
    rescheduled: Notify,
}

#[derive(Default)]
struct State {
    locks: BTreeMap<Arc<str>, Blocked>,
    /// When the task checks `locks` next. `None` if it is not running.
    next_pass: Option<Instant>,
    revoked_at: Option<Instant>,
}

impl State {
    /// A crashed reader leaves many holds, which a writer of several keys meets one after another.
    fn expects_crash(&self) -> bool {
        self.revoked_at.is_some_and(|revoked_at| revoked_at.elapsed() < REVOKE_INTERVAL)
    }

    /// Returns the locks whose listing is due, and schedules the next pass if any lock is left.
    fn take_due(&mut self) -> Vec<Arc<str>> {
        let (now, mut due) = (Instant::now(), Vec::new());
        self.locks.retain(|_, blocked| blocked.is_needed(now));
        // A write of many keys must not list each of them while their releases are under way.
        let is_bulk_write = !self.expects_crash()
            && self.locks.values().filter(|blocked| blocked.is_new(now)).count() > FEW_HOLDS;
        for (lock, blocked) in self.locks.iter_mut().filter(|(_, it)| it.check_at <= now) {
            if is_bulk_write && blocked.is_new(now) && !due.is_empty() {
                blocked.check_at = now + POLL_INTERVAL;
            } else {
                blocked.on_check(now);
                due.push(lock.clone());
            }
        }
        // The upper limit frees the locks whose wait has ended.
        let next = self.locks.values().map(|blocked| blocked.check_at).min();
        self.next_pass = next.map(|next| next.clamp(now + FIRST_CHECK, now + POLL_INTERVAL));
        due
    }
}

impl BlockedLocks {
    /// Schedules a listing of the holders, if `reply` shows that caches may be all that is in the way.
    pub fn on_not_granted(
        self: &Arc<Self>,
        session: &Arc<Session>,
        ticket: &Arc<Ticket>,
        reply: Reply,
        aside: Option<&Arc<Aside>>,
    ) {
        let kind = ticket.request.kind;
        let position = match (kind, reply) {
            (Kind::Exclusive | Kind::Fair | Kind::Write, Reply::Queued { position: 0 })
            | (Kind::Write, Reply::Busy) => 0,
            // The head may be paused, and then revokes nothing.
            (Kind::Read | Kind::Write, Reply::Queued { position }) if position > 0 => position,
            _ => return,
        };
        let aside = aside.filter(|_| reply != Reply::Busy);
        if aside.is_none() && !session.capabilities().supports(Feature::PerLockLeases) {
            return;
        }
        let now = Instant::now();
        let waiter = Waiter {
            ticket: ticket.clone(),
            is_head: reply == Reply::Queued { position: 0 },
            // One waiter is enough to revoke a hold, so those further back ask less often.
            interval: REVOKE_INTERVAL.min(ticket.request.lease / 4)
                + POLL_INTERVAL / 2 * u32::try_from(position).unwrap_or(u32::MAX),
            since: now,
        };
        let mut state = self.state.lock_unpoisoned();
        let delay = match kind {
            _ if waiter.is_head && state.expects_crash() => Duration::ZERO,
            Kind::Write if waiter.is_head => FIRST_CHECK,
            // Other kinds rarely wait for a cache.
            _ => waiter.interval,
        };
        let blocked = match state.locks.entry(ticket.request.lock.clone()) {
            Entry::Vacant(entry) => entry.insert(Blocked::new(waiter, now + delay)),
            Entry::Occupied(entry) => {
                let blocked = entry.into_mut();
                blocked.on_waiter(waiter, now + delay);
                blocked
            }
        };
        if let Some(aside) = aside {
            blocked.on_writer(aside, ticket, now);
        }
        blocked.on_position(ticket, position, now);
        let check_at = blocked.check_at;
        self.pass_by(session, state, check_at);
    }

    /// Forgets a lock whose way is clear. The state cannot tell that from its own ticket if that has
    /// given up, as a batch of `write_all` does, and the retry was granted at once.
    pub fn on_write_granted(&self, lock: &str) {
        let locks = &mut self.state.lock_unpoisoned().locks;
        if locks.get_mut(lock).is_some_and(|blocked| !blocked.has_waiters()) {
            locks.remove(lock);
        }
    }

    /// Makes the task check the locks at `time`, unless it will do so earlier.
    fn pass_by(
        self: &Arc<Self>,
        session: &Arc<Session>,
        mut state: MutexGuard<'_, State>,
        time: Instant,
    ) {
        let next_pass = state.next_pass;
        if next_pass.is_some_and(|next_pass| next_pass <= time) {
            return;
        }
        state.next_pass = Some(time);
        drop(state);
        match next_pass {
            Some(_) => self.rescheduled.notify_one(),
            None => drop(session.tasks.spawn(self.clone().run(Arc::downgrade(session)))),
        }
    }

    /// Starts the checks that are due, for as long as any lock is blocked.
    async fn run(self: Arc<Self>, session: Weak<Session>) {
        let mut next_pass = self.state.lock_unpoisoned().next_pass;
        while let Some(time) = next_pass {
            let is_due = timeout_at(time, self.rescheduled.notified()).await.is_err();
            let Some(session) = session.upgrade() else {
                return;
            };
            let mut state = self.state.lock_unpoisoned();
            let due = if is_due { state.take_due() } else { Vec::new() };
            next_pass = state.next_pass;
            drop(state);
            for lock in due {
                session.tasks.spawn(self.clone().check(session.clone(), lock));
            }
        }
    }

    async fn check(self: Arc<Self>, session: Arc<Session>, lock: Arc<str>) {
        let (scope, forgotten) = match self.state.lock_unpoisoned().locks.get(&lock) {
            Some(blocked) => (blocked.scope(), blocked.forgotten()),
            None => return,
        };
        // Behind a pooler, writes overtake their listings, which would pile up without this.
        let listing = tokio::select! {
            biased;
            () = forgotten => return,
            listing = list(&session, &lock, scope) => listing,
        };
        let expects_crash = self.state.lock_unpoisoned().expects_crash();
        let suspects = self.update(&session, &lock, |blocked| match &listing {
            Some(listing) => blocked.on_listing(listing, expects_crash),
            None => {
                blocked.on_error(Instant::now());
                Vec::new()
            }
        });
        let revocations = suspects.iter().map(|suspect| self.revoke(&session, &lock, suspect));
        if join_all(revocations).await.contains(&true) {
            self.update(&session, &lock, |blocked| {
                blocked.on_revoked(Instant::now())
            });
        }
    }

    fn update<T: Default>(
        self: &Arc<Self>,
        session: &Arc<Session>,
        lock: &str,
        change: impl FnOnce(&mut Blocked) -> T,
    ) -> T {
        let mut state = self.state.lock_unpoisoned();
        let Some(blocked) = state.locks.get_mut(lock) else {
            return T::default();
        };
        let (output, check_at) = (change(blocked), blocked.check_at);
        self.pass_by(session, state, check_at);
        output
    }

    /// Revokes a hold if its volume lease has ended, and returns whether it did.
    async fn revoke(&self, session: &Arc<Session>, lock: &str, suspect: &Suspect) -> bool {
        if !has_ended(session, &suspect.volume).await {
            return false;
        }
        let is_first = {
            let mut state = self.state.lock_unpoisoned();
            let is_first = !state.expects_crash();
            state.revoked_at = Some(Instant::now());
            is_first
        };
        if is_first {
            telemetry::cache_revoked(lock, TicketId::parse(&suspect.ticket).client.as_str());
        }
        let request = Request::for_ticket(lock, &suspect.ticket);
        session.backend.call(Operation::Revoke, &request).await.is_ok()
    }
}

/// Returns `None` after an error, and for a lock that is not listed: it is free, or its cluster slot
/// is migrating.
async fn list(session: &Session, lock: &str, scope: Scope) -> Option<Listing> {
    session.ensure_open().ok()?;
    let sent_at = Instant::now();
    let backend = &session.backend;
    let mut info = match scope {
        Scope::Queue => backend.inspect_one(lock).await.ok()??,
        _ => backend.inspect_holders(lock).await.ok()?.into_iter().next()?,
    };
    if scope == Scope::QueueIfCached
        && info.waiters.is_empty()
        && info.holders.iter().any(is_for_cache)
    {
        info = backend.inspect_one(lock).await.ok()??;
    }
    Some(Listing {
        holders: info.holders,
        waiters: info.waiters,
        sent_at,
        received_at: Instant::now(),
        event_delay: session.capabilities().event_delay,
    })
}

/// Only a grant proves that a lock is free: a listing can omit one whose cluster slot is migrating.
async fn has_ended(session: &Arc<Session>, volume: &str) -> bool {
    let lease = session.config.lease;
    let attempt = session.registry.register(&TicketTags::default(), |id| {
        Request::new(volume.into(), id, Kind::Read, 1, lease)
    });
    let submit =
        |backend: Arc<dyn Backend>| backend.submit(Operation::TryAcquire, &attempt.request);
    let reply = match session.send(session.link.locate_caller(), submit) {
        Ok(reply) => reply.await.ok(),
        Err(_) => None,
    };
    if reply == Some(Reply::Busy) {
        session.registry.unregister(&attempt);
    } else {
        release(session, &attempt);
    }
    matches!(reply, Some(Reply::Granted(_)))
}
