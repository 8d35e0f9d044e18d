//! The etcd lease that all of a client's nodes are bound to.

use std::sync::Mutex;
use std::time::Duration;

use tokio::time::Instant;

use super::connection::Connection;
use crate::backend::ephemeral::Session;
use crate::clock;
use crate::protocol::Result;
use crate::sync::MutexExt;

pub struct SessionLease {
    ttl: Duration,
    current: Mutex<Option<Lease>>,
    renewal: tokio::sync::Mutex<()>,
}

#[derive(Clone, Copy)]
struct Lease {
    id: i64,
    expires_at: Instant,
}

impl Lease {
    fn session(self) -> Session {
        Session {
            id: self.id,
            time_to_live: self.expires_at - clock::now(),
        }
    }
}

impl SessionLease {
    pub fn new(ttl: Duration) -> Self {
        Self {
            ttl,
            current: Mutex::default(),
            renewal: tokio::sync::Mutex::default(),
        }
    }

    /// Returns the session, which is renewed first if a quarter of its lease has passed.
    pub async fn get(&self, connection: &Connection) -> Result<Session> {
        let fresh = || self.lasting_longer_than(self.ttl * 3 / 4);
        if let Some(session) = fresh() {
            return Ok(session);
        }
        // A slow renewal delays other requests only once the lease is running short.
        if self.renewal.try_lock().is_err()
            && let Some(session) = self.lasting_longer_than(self.ttl / 2)
        {
            return Ok(session);
        }
        let _renewal = self.renewal.lock().await;
        if let Some(session) = fresh() {
            return Ok(session);
        }
        let expires_at = clock::now() + self.ttl;
        let id = match self.lasting_longer_than(Duration::ZERO) {
            Some(Session { id, .. }) if connection.keep_lease_alive(id).await? => id,
            _ => connection.grant_lease(self.ttl).await?.id,
        };
        let lease = Lease { id, expires_at };
        *self.current.lock_unpoisoned() = Some(lease);
        Ok(lease.session())
    }

    /// Forgets a session that the server no longer has.
    pub fn discard(&self, session: Session) {
        self.current
            .lock_unpoisoned()
            .take_if(|lease| lease.id == session.id);
    }

    fn lasting_longer_than(&self, minimum: Duration) -> Option<Session> {
        let session = self.current.lock_unpoisoned().map(Lease::session);
        session.filter(|session| session.time_to_live > minimum)
    }
}
