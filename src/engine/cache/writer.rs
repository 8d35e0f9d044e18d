//! What a client's writers do about the caches of other clients.

use std::sync::Arc;

use futures_util::FutureExt;
use futures_util::future::BoxFuture;

use super::failover::RecentWrites;
use super::obstacle;
use super::revoker::Revoker;
use crate::engine::session::Session;
use crate::engine::session::ticket::Ticket;
use crate::engine::session::waiting::{AcquireObserver, Obstacle};
use crate::protocol::{Feature, Reply};

#[derive(Default)]
pub struct Writers {
    revoker: Arc<Revoker>,
    recent_writes: RecentWrites,
}

/// A client that polls has no caches of its own, but others on its server can.
fn shares_locks_with_caches(session: &Session) -> bool {
    session.capabilities().supports(Feature::ContentionEvents) || session.backend.needs_polling()
}

impl AcquireObserver for Writers {
    fn on_not_granted(&self, session: &Arc<Session>, ticket: &Arc<Ticket>, reply: Reply) {
        if shares_locks_with_caches(session)
            && session.capabilities().supports(Feature::PerLockLeases)
        {
            self.revoker.on_not_granted(session, ticket, reply);
        }
    }

    fn find_obstacle<'a>(
        &self,
        session: &'a Session,
        lock: &'a str,
    ) -> BoxFuture<'a, Option<Obstacle>> {
        async move {
            match shares_locks_with_caches(session) {
                true => obstacle::find(session, lock).await,
                false => None,
            }
        }
        .boxed()
    }

    fn on_write_granted(&self, session: &Session, lock: &Arc<str>) {
        if session.backend.can_change_primary() {
            self.recent_writes.record(lock);
        }
    }

    fn on_primary_changed(&self, session: &Arc<Session>) {
        self.recent_writes.repeat(session);
    }
}
