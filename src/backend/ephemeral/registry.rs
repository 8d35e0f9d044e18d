//! The nodes that this client has created, and their client-side expiry.

use std::collections::HashMap;
use std::future::{pending, poll_fn};
use std::pin::pin;
use std::sync::{Arc, Mutex};
use std::task::Poll;
use std::time::Duration;

use tokio::runtime::Handle;
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore};
use tokio::time::Instant;

use super::coordinator::{EnqueueError, Session};
use super::lifetime::Lifetime;
use super::queue::{Placement, Status};
use super::watcher::{CurrentTarget, Watcher};
use crate::protocol::{BackendError, CloseSignal, Request, Result};
use crate::sync::MutexExt;

/// A watch does not reveal a waiter's position, so the waiter reads its queue again now and then.
/// The interval grows with the number of nodes, which limits a client to ten such reads a second.
const POSITION_AGE_PER_NODE: Duration = Duration::from_millis(100);
const MIN_POSITION_AGE: Duration = Duration::from_secs(1);

/// The length prefix and the sequence number that the service adds to a path.
const PATH_OVERHEAD_BYTES: usize = 15;

pub struct Registry {
    /// One permit per byte. See `Coordinator::path_budget`.
    path_budget: Arc<Semaphore>,
    /// The part of the budget that caches leave to locks.
    reserved_bytes: usize,
    by_ticket: Mutex<HashMap<Arc<str>, OwnNode>>,
    expiry: Arc<Notify>,
    /// The client's runtime. A caller's runtime may shut down before the hold ends.
    runtime: Handle,
    close_signal: CloseSignal,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum NodeState {
    Active {
        session_id: i64,
    },
    /// The ticket is released, but the node may still exist.
    Releasing,
}

impl NodeState {
    pub fn active_in(session: Session) -> Self {
        Self::Active {
            session_id: session.id,
        }
    }
}

struct OwnNode {
    state: NodeState,
    path: String,
    /// The node expires when this task finishes.
    lifetime: Lifetime,
    creation: CreationGate,
    watched: Option<Watched>,
    _path_bytes: OwnedSemaphorePermit,
}

/// The latest placement of a node that has a watcher.
struct Watched {
    placement: Placement,
    target: CurrentTarget,
    read_at: Instant,
    /// Jittered, so that waiters that arrived together do not read together.
    max_age_per_node: Duration,
}

impl Watched {
    /// Returns whether the running watcher also serves `newer`.
    fn covers(&self, newer: &Placement) -> bool {
        self.placement.is_holding() == newer.is_holding()
            && self.target.lock_unpoisoned().as_ref() == Some(&newer.watch)
    }
}

impl OwnNode {
    fn mark_released(&mut self) {
        self.state = NodeState::Releasing;
        *self.creation.is_closed.lock_unpoisoned() = true;
    }
}

/// Stops the creation of a node once its ticket is released.
///
/// Without it, a suspended acquire could resume after its node was found missing and forgotten, and
/// create a node that blocks the lock until the session ends.
#[derive(Clone, Default)]
pub struct CreationGate {
    is_closed: Arc<Mutex<bool>>,
}

impl CreationGate {
    pub async fn run<T>(
        &self,
        create: impl Future<Output = Result<T, EnqueueError>>,
    ) -> Result<T, EnqueueError> {
        let mut create = pin!(create);
        poll_fn(|cx| {
            // Held during the poll, so that any request it sends precedes the node's deletion.
            let is_closed = self.is_closed.lock_unpoisoned();
            if *is_closed {
                return Poll::Ready(Err(BackendError::transient(
                    "the ticket's queue node expired",
                )
                .into()));
            }
            create.as_mut().poll(cx)
        })
        .await
    }
}

pub struct ExpiredNode {
    pub ticket: Arc<str>,
    pub path: String,
}

impl Registry {
    pub fn new(runtime: Handle, path_budget: Option<usize>, close_signal: CloseSignal) -> Self {
        let path_budget = path_budget.unwrap_or(usize::MAX).min(Semaphore::MAX_PERMITS);
        Self {
            path_budget: Arc::new(Semaphore::new(path_budget)),
            reserved_bytes: path_budget / 4,
            by_ticket: Mutex::default(),
            expiry: Arc::default(),
            runtime,
            close_signal,
        }
    }

    pub fn state(&self, ticket: &str) -> Option<NodeState> {
        Some(self.by_ticket.lock_unpoisoned().get(ticket)?.state)
    }

    pub fn is_near_quota(&self) -> bool {
        self.path_budget.available_permits() < self.reserved_bytes
    }

    /// Returns whether any ticket has a node and has not been released.
    pub fn has_active_nodes(&self) -> bool {
        let by_ticket = self.by_ticket.lock_unpoisoned();
        by_ticket.values().any(|node| node.state != NodeState::Releasing)
    }

    /// Records a node before it is created, so that it is deleted even if the reply is lost.
    pub fn register(
        &self,
        request: &Request,
        session: Session,
        path: String,
    ) -> Result<CreationGate> {
        let size = (path.len() + PATH_OVERHEAD_BYTES) as u32;
        let path_bytes = self.path_budget.clone().try_acquire_many_owned(size).map_err(|_| {
            BackendError::permanent(format!(
                "the client's session has no room for another node path of {size} bytes \
                 (use shorter names and owners, or spread the locks over several clients)"
            ))
        })?;
        let gate = CreationGate::default();
        let node = OwnNode {
            creation: gate.clone(),
            watched: None,
            _path_bytes: path_bytes,
            state: NodeState::active_in(session),
            path,
            lifetime: self.spawn(request.lease, pending()),
        };
        self.by_ticket.lock_unpoisoned().insert(request.ticket.clone(), node);
        Ok(gate)
    }

    /// Records a node's placement, and keeps the node until its watcher ends or `lease` has passed.
    /// Returns `false` if the ticket is no longer active in `session`, or has a newer node.
    pub fn extend(
        &self,
        session: Session,
        placement: Placement,
        lease: Duration,
        watcher: Watcher,
    ) -> bool {
        let mut by_ticket = self.by_ticket.lock_unpoisoned();
        let Some(node) = by_ticket.get_mut(&watcher.request.ticket).filter(|node| {
            node.state == NodeState::active_in(session) && placement.path.starts_with(&node.path)
        }) else {
            return false;
        };
        let target = match node.watched.take() {
            Some(watched) if watched.covers(&placement) && node.lifetime.extend(lease) => {
                watched.target
            }
            _ => {
                let target = watcher.target.clone();
                node.lifetime = self.spawn(lease, watcher.run(placement.clone()));
                target
            }
        };
        node.path.clone_from(&placement.path);
        node.watched = Some(Watched {
            placement,
            target,
            read_at: Instant::now(),
            max_age_per_node: POSITION_AGE_PER_NODE.mul_f64(1.0 + fastrand::f64()),
        });
        true
    }

    /// Returns a waiter's position, if it is recent and the watch shows that it is still waiting.
    pub fn watched_position(&self, ticket: &str, session: Session) -> Option<u64> {
        let by_ticket = self.by_ticket.lock_unpoisoned();
        let node = by_ticket.get(ticket)?;
        let watched = node.watched.as_ref()?;
        let max_age = MIN_POSITION_AGE.max(watched.max_age_per_node * by_ticket.len() as u32);
        let is_current = node.state == NodeState::active_in(session)
            && watched.target.lock_unpoisoned().is_some()
            && watched.read_at.elapsed() < max_age;
        match watched.placement.status {
            Status::Waiting { position } if is_current => Some(position),
            _ => None,
        }
    }

    /// Marks a ticket as released, and returns its node's path.
    pub fn begin_release(&self, ticket: &str, expires_after: Duration) -> Option<String> {
        let mut by_ticket = self.by_ticket.lock_unpoisoned();
        Some(self.retire(by_ticket.get_mut(ticket)?, expires_after))
    }

    /// Marks all active tickets as released, and returns them.
    pub fn release_all(&self, expires_after: Duration) -> Vec<Arc<str>> {
        let mut released = Vec::new();
        for (ticket, node) in self.by_ticket.lock_unpoisoned().iter_mut() {
            if node.state != NodeState::Releasing {
                self.retire(node, expires_after);
                released.push(ticket.clone());
            }
        }
        released
    }

    /// Like [`begin_release`](Self::begin_release), for a node that is to outlive the session.
    /// Returns `None` if it has expired, because its deletion may already be in flight.
    pub fn begin_detach(&self, ticket: &str, expires_after: Duration) -> Option<String> {
        let mut by_ticket = self.by_ticket.lock_unpoisoned();
        let node = by_ticket.get_mut(ticket)?;
        (!node.lifetime.has_ended()).then(|| self.retire(node, expires_after))
    }

    /// Forgets a node that was never created.
    pub fn forget(&self, ticket: &str, path: &str) {
        let mut by_ticket = self.by_ticket.lock_unpoisoned();
        if by_ticket.get(ticket).is_some_and(|node| node.path == path) {
            by_ticket.remove(ticket);
        }
    }

    /// Forgets a deleted node, unless its ticket has created another one in the meantime.
    pub fn finish_release(&self, ticket: &str, path: &str) {
        let mut by_ticket = self.by_ticket.lock_unpoisoned();
        if let Some(node) = by_ticket.get(ticket)
            && node.state == NodeState::Releasing
            && node.path == path
        {
            by_ticket.remove(ticket);
        }
    }

    /// Forgets a node that has left the session. Returns `false` if it expired first, in which case
    /// it is deleted like any other expired node.
    pub fn finish_detach(&self, ticket: &str) -> bool {
        let mut by_ticket = self.by_ticket.lock_unpoisoned();
        let is_live = by_ticket.get(ticket).is_some_and(|node| !node.lifetime.has_ended());
        if is_live {
            by_ticket.remove(ticket);
        }
        is_live
    }

    /// Completes once a node has expired since the previous call.
    pub async fn next_expiry(&self) {
        self.expiry.notified().await;
    }

    /// Marks all expired nodes as released, and returns them for deletion.
    pub fn release_expired(&self) -> Vec<ExpiredNode> {
        let mut expired = Vec::new();
        for (ticket, node) in self.by_ticket.lock_unpoisoned().iter_mut() {
            if node.lifetime.has_ended() {
                node.mark_released();
                expired.push(ExpiredNode {
                    ticket: ticket.clone(),
                    path: node.path.clone(),
                });
            }
        }
        expired
    }

    fn retire(&self, node: &mut OwnNode, expires_after: Duration) -> String {
        node.mark_released();
        // If the request fails and is not retried, the node expires instead.
        node.lifetime = self.spawn(expires_after, pending());
        node.path.clone()
    }

    fn spawn(&self, limit: Duration, work: impl Future<Output = ()> + Send + 'static) -> Lifetime {
        Lifetime::spawn(
            &self.runtime,
            &self.close_signal,
            limit,
            work,
            self.expiry.clone(),
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::protocol::Kind;

    #[tokio::test(start_paused = true)]
    async fn expired_node_cannot_be_detached() {
        let lease = Duration::from_secs(30);
        let registry = Registry::new(Handle::current(), None, CloseSignal::default());
        let request = Request::new("a".into(), "client:1".into(), Kind::Exclusive, 1, lease);
        let session = Session {
            id: 1,
            time_to_live: lease,
        };
        registry.register(&request, session, "a/1".into()).unwrap();
        assert!(registry.begin_detach(&request.ticket, lease).is_some());

        registry.next_expiry().await;
        assert_eq!(registry.release_expired().len(), 1);
        assert_eq!(registry.begin_detach(&request.ticket, lease), None);
        assert!(!registry.finish_detach(&request.ticket));
    }
}
