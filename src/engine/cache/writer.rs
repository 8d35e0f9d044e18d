//! What a client's writers do about the caches of other clients.

use std::sync::Arc;

use super::blocked::BlockedLocks;
use super::failover::RecentWrites;
use super::late::InterruptedWrites;
use crate::engine::session::Session;
use crate::engine::session::ticket::Ticket;
use crate::engine::session::waiting::{AcquireObserver, Aside};
use crate::protocol::{Feature, LostWrites, Reply};

#[derive(Default)]
pub struct Writers {
    blocked: Arc<BlockedLocks>,
    recent_writes: RecentWrites,
    interrupted: Arc<InterruptedWrites>,
}

/// A client that polls has no caches of its own, but others on its server can.
fn shares_locks_with_caches(session: &Session) -> bool {
    session.capabilities().supports(Feature::ContentionEvents)
        || session.capabilities().needs_polling
}

impl AcquireObserver for Writers {
    fn on_not_granted(
        &self,
        session: &Arc<Session>,
        ticket: &Arc<Ticket>,
        reply: Reply,
        aside: Option<&Arc<Aside>>,
    ) {
        if shares_locks_with_caches(session) {
            self.blocked.on_not_granted(session, ticket, reply, aside);
        }
    }

    fn on_write_granted(&self, session: &Session, ticket: &Ticket) {
        self.blocked.on_write_granted(&ticket.request.lock);
        session.backend.track_replication();
        if session.backend.reports_lost_writes() {
            self.recent_writes.begin(ticket);
        }
    }

    fn on_write_ended(&self, ticket: &Ticket) {
        self.recent_writes.end(ticket);
    }

    fn on_invalidated(&self, session: &Session, lock: &Arc<str>) {
        session.backend.track_replication();
        if session.backend.reports_lost_writes() {
            self.recent_writes.record(lock.clone());
        }
    }

    fn on_write_interrupted(&self, session: &Arc<Session>, lock: &Arc<str>) {
        if shares_locks_with_caches(session) {
            self.interrupted.add(session, lock);
        }
    }

    fn on_primary_changed(&self, session: &Arc<Session>, lost: LostWrites) {
        self.recent_writes.repeat(session, lost);
    }
}
