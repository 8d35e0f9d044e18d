//! What a client's writers do about the caches of other clients.

use std::sync::Arc;

use super::blocked::BlockedLocks;
use super::failover::RecentWrites;
use crate::engine::session::Session;
use crate::engine::session::ticket::Ticket;
use crate::engine::session::waiting::{AcquireObserver, Aside};
use crate::protocol::{Feature, Reply};

#[derive(Default)]
pub struct Writers {
    blocked: Arc<BlockedLocks>,
    recent_writes: RecentWrites,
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

    fn on_write_granted(&self, session: &Session, lock: &Arc<str>) {
        self.blocked.on_write_granted(lock);
        if session.capabilities().can_change_primary {
            self.recent_writes.record(lock);
        }
    }

    fn on_primary_changed(&self, session: &Arc<Session>) {
        self.recent_writes.repeat(session);
    }
}
