//! The etcd leases that a client's nodes are bound to.
//!
//! A leader that resumes after a stall can revoke every lease that has expired in its own view, even
//! if its successor has renewed it. A session therefore gets a new lease after each election, which
//! the earlier leader does not know. `rebind.rs` moves the nodes to it.

use std::sync::Mutex;
use std::time::Duration;

use tokio::time::Instant;

use super::connection::Connection;
use crate::backend::ephemeral::Session;
use crate::clock;
use crate::protocol::{BackendError, Result};
use crate::sync::MutexExt;

pub struct SessionLease {
    ttl: Duration,
    state: Mutex<Option<Leases>>,
    renewal: tokio::sync::Mutex<()>,
}

/// The leases of one session. None of them expires before `expires_at`.
#[derive(Clone)]
pub struct Leases {
    /// The ID of the session's first lease.
    session_id: i64,
    pub current: i64,
    /// A Raft term that was observed before `current` was granted.
    raft_term: u64,
    /// The leases from earlier terms that still have nodes.
    pub earlier: Vec<i64>,
    expires_at: Instant,
}

impl Leases {
    async fn start(connection: &Connection, ttl: Duration) -> Result<Self> {
        let raft_term = connection.read_header().await?.raft_term;
        let expires_at = clock::now() + ttl;
        let id = connection.grant_lease(ttl).await?.id;
        Ok(Self {
            session_id: id,
            current: id,
            raft_term,
            earlier: Vec::new(),
            expires_at,
        })
    }

    /// Returns `None` if the session has expired.
    async fn renew(self, connection: &Connection, ttl: Duration) -> Result<Option<Self>> {
        let expires_at = clock::now() + ttl;
        let renewed = connection.keep_lease_alive(self.current).await?;
        // Before 3.6.5, etcd can acknowledge the renewal of an expired lease that it is revoking.
        let Some(raft_term) = renewed.filter(|_| clock::now() < self.expires_at) else {
            return Ok(None);
        };
        let mut earlier = Vec::new();
        for id in self.earlier {
            if connection.lease_has_keys(id).await?
                && connection.keep_lease_alive(id).await?.is_some()
            {
                earlier.push(id);
            }
        }
        let mut current = self.current;
        if raft_term != self.raft_term {
            earlier.push(current);
            current = connection.grant_lease(ttl).await?.id;
        }
        Ok(Some(Self {
            session_id: self.session_id,
            current,
            raft_term,
            earlier,
            expires_at,
        }))
    }

    fn session(&self) -> Session {
        Session {
            id: self.session_id,
            time_to_live: self.expires_at - clock::now(),
        }
    }
}

impl SessionLease {
    pub fn new(ttl: Duration) -> Self {
        Self {
            ttl,
            state: Mutex::default(),
            renewal: tokio::sync::Mutex::default(),
        }
    }

    /// Returns the session, which is renewed first if a quarter of its lease has passed.
    pub async fn get(&self, connection: &Connection) -> Result<Session> {
        let fresh = || self.lasting_longer_than(self.ttl * 3 / 4);
        if let Some(leases) = fresh() {
            return Ok(leases.session());
        }
        // A slow renewal delays other requests only once the lease is running short.
        if self.renewal.try_lock().is_err()
            && let Some(leases) = self.lasting_longer_than(self.ttl / 2)
        {
            return Ok(leases.session());
        }
        let _renewal = self.renewal.lock().await;
        if let Some(leases) = fresh() {
            return Ok(leases.session());
        }
        let renewed = match self.lasting_longer_than(Duration::ZERO) {
            Some(leases) => leases.renew(connection, self.ttl).await?,
            None => None,
        };
        let leases = match renewed {
            Some(leases) => leases,
            None => Leases::start(connection, self.ttl).await?,
        };
        Ok(self.state.lock_unpoisoned().insert(leases).session())
    }

    /// Returns the latest leases of `session`, or fails if it has ended.
    pub fn leases(&self, session: Session) -> Result<Leases> {
        let leases = self.state.lock_unpoisoned().clone();
        leases
            .filter(|leases| leases.session_id == session.id)
            .ok_or_else(|| BackendError::transient("the session has expired"))
    }

    /// Ends the session if its current lease is one that the server no longer has.
    pub fn discard(&self, lease: i64) {
        self.state.lock_unpoisoned().take_if(|leases| leases.current == lease);
    }

    fn lasting_longer_than(&self, minimum: Duration) -> Option<Leases> {
        let leases = self.state.lock_unpoisoned().clone();
        leases.filter(|leases| leases.session().time_to_live > minimum)
    }
}
