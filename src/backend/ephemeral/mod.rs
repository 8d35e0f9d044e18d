//! Locks built from ephemeral nodes, shared by the etcd and ZooKeeper backends.
//!
//! These services run no lock logic. Each ticket creates a node that lives as long as its client's
//! session, and the service orders the nodes by creation. Every client then applies the same rule:
//! the holders are the longest prefix of the queue whose permits fit within the limit.
//!
//! * Only a linearizable read proves a grant. A watch merely prompts a waiter to read again.
//! * A waiter's rechecks are answered locally until its watch fires or fails.
//! * A node name is used for one create request only, so a delayed request cannot restore a node.
//! * A session outlives its tickets, so the client itself deletes nodes whose lease has expired.
//! * A caller may suspend a request at any await. Once its node has expired, it creates nothing.
//!
//! Start with `queue.rs` for the rule and `operations.rs` for its use. A service implements
//! [`Coordinator`], and connects through [`transport`].

mod admission;
mod coordinator;
mod fenced;
mod lifetime;
mod operations;
mod queue;
mod registry;
mod shared_reads;
pub mod transport;
mod watcher;

use std::collections::BTreeMap;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use futures_util::StreamExt;
use futures_util::future::{join_all, join3};
use tokio::runtime::Handle;
use tokio::sync::mpsc::{UnboundedSender, unbounded_channel};
use tokio::time::{sleep, timeout};

use self::admission::Admission;
pub use self::coordinator::{
    Change, Coordinator, EnqueueError, FencedValue, Session, SessionEnd, ValueNode, VersionedValue,
    Watch, check_version, foreign_data,
};
use self::coordinator::{operation_timeout, request_timeout, timed_out};
use self::operations::Operations;
pub use self::queue::{Node, Queue, TicketData, WatchTarget};
use self::registry::{ExpiredNode, Registry};
pub use self::shared_reads::SharedReads;
use super::policy::ConnectionPolicy;
use crate::protocol::{
    Backend, BackendHandle, Capabilities, Check, Closer, Event, FencedRead, FencedWrite,
    HANDOFF_LEASE, LockInfo, Operation, Reply, Request, Result, Selection,
};

const MAX_MAINTENANCE_INTERVAL: Duration = Duration::from_secs(1);

/// Builds a backend on `coordinator`. `address` identifies the service in error messages.
pub fn open(coordinator: impl Coordinator, address: String, lease: Duration) -> BackendHandle {
    let coordinator: Arc<dyn Coordinator> = Arc::new(coordinator);
    let runtime = Handle::current();
    let closer = Closer::default();
    let registry = Arc::new(Registry::new(
        runtime.clone(),
        coordinator.path_budget(),
        closer.signal().clone(),
    ));
    let (sender, events) = unbounded_channel();
    let maintenance = maintain(coordinator.clone(), registry.clone(), sender.clone(), lease);
    runtime.spawn(closer.signal().until_closed(maintenance));
    let (mut disconnects, unreachable) = (coordinator.disconnects(), sender.clone());
    runtime.spawn(closer.signal().until_closed(async move {
        while disconnects.next().await.is_some() && unreachable.send(Event::Unreachable).is_ok() {}
    }));
    let operations = Operations {
        coordinator: coordinator.clone(),
        registry,
        events: sender,
        runtime,
        policy: ConnectionPolicy::for_lease(lease),
        lease,
    };
    let backend = Arc::new(EphemeralBackend {
        coordinator,
        operations,
        address,
        operation_timeout: operation_timeout(lease),
        admission: Admission::new(operation_timeout(lease), closer.signal().clone()),
        closer,
    });
    BackendHandle { backend, events }
}

struct EphemeralBackend {
    coordinator: Arc<dyn Coordinator>,
    operations: Operations,
    address: String,
    operation_timeout: Duration,
    admission: Admission,
    closer: Closer,
}

impl EphemeralBackend {
    async fn with_timeout<T>(&self, request: impl Future<Output = Result<T>>) -> Result<T> {
        self.closer.signal().ensure_open()?;
        timeout(self.operation_timeout, request)
            .await
            .unwrap_or_else(|_| Err(timed_out()))
            .map_err(|error| error.at(&self.address))
    }

    async fn list(&self, selection: Selection) -> Result<Vec<LockInfo>> {
        let mut queues = BTreeMap::<_, Vec<Node>>::new();
        for node in self.with_timeout(self.coordinator.find_nodes(&selection)).await? {
            queues.entry(node.lock.clone()).or_default().push(node);
        }
        Ok(queues.into_iter().map(|(name, nodes)| queue::snapshot(name, &nodes)).collect())
    }
}

impl Drop for EphemeralBackend {
    fn drop(&mut self) {
        self.close();
    }
}

#[async_trait]
impl Backend for EphemeralBackend {
    fn capabilities(&self) -> Capabilities {
        self.coordinator.capabilities()
    }

    fn accepts_requests(&self) -> bool {
        !self.closer.signal().is_closed()
    }

    fn is_reachable(&self, _: &str) -> bool {
        self.accepts_requests() && self.coordinator.is_connected()
    }

    fn is_near_quota(&self) -> bool {
        self.operations.registry.is_near_quota()
    }

    fn close(&self) {
        // A hold that was not released may guard work that is still running.
        let session_end = if self.operations.registry.has_active_nodes() {
            SessionEnd::AtExpiry
        } else {
            SessionEnd::Now
        };
        self.closer.close();
        self.coordinator.close(session_end);
    }

    async fn call(&self, operation: Operation, request: &Request) -> Result<Reply> {
        self.closer.signal().ensure_open()?;
        let call = async { self.with_timeout(self.operations.apply(operation, request)).await };
        let ticket = &request.ticket;
        match operation {
            Operation::Acquire | Operation::TryAcquire | Operation::Reenter
                if self.operations.registry.state(ticket).is_none() =>
            {
                self.admission.run(ticket, pin!(call)).await
            }
            Operation::Release if self.admission.withdraw(ticket) => Ok(Reply::NotHeld),
            _ => call.await,
        }
    }

    async fn renew_batch(&self, requests: &[Request]) -> Vec<Result<Reply>> {
        match self.with_timeout(self.operations.renew_batch(requests)).await {
            Ok(replies) => replies
                .into_iter()
                .map(|reply| reply.map_err(|error| error.at(&self.address)))
                .collect(),
            Err(error) => vec![Err(error); requests.len()],
        }
    }

    async fn inspect(&self, pattern: &str) -> Result<Vec<LockInfo>> {
        self.list(Selection::matching(pattern)).await
    }

    async fn inspect_named(&self, name: &str) -> Result<Vec<LockInfo>> {
        self.list(Selection::named(name)).await
    }

    async fn diagnose(&self) -> Result<Vec<Check>> {
        self.with_timeout(self.coordinator.diagnose()).await
    }

    async fn ensure_writable(&self, name: &str) -> Result<()> {
        // Not the record itself, which a delayed request could set back.
        self.write_fenced(&format!("{name}:probe"), 0, "").await.map(drop)
    }

    async fn write_fenced(&self, name: &str, token: i64, value: &str) -> Result<FencedWrite> {
        self.with_timeout(fenced::write(&*self.coordinator, name, token, value)).await
    }

    async fn fence_and_read(&self, name: &str, token: i64) -> Result<FencedRead> {
        self.with_timeout(fenced::fence_and_read(&*self.coordinator, name, token)).await
    }

    async fn list_fenced(&self, pattern: &str) -> Result<Vec<String>> {
        let selection = Selection::matching(pattern);
        let mut names = self.with_timeout(self.coordinator.find_values(&selection)).await?;
        names.retain(|name| selection.includes(name));
        Ok(names)
    }

    async fn read_fenced(&self, name: &str) -> Result<Option<String>> {
        let stored = self.with_timeout(self.coordinator.read_value(name, ValueNode::Value)).await?;
        Ok(stored.content.map(|content| content.value))
    }
}

/// Keeps the session alive, ends the tickets that could outlast it, and deletes expired nodes.
async fn maintain(
    coordinator: Arc<dyn Coordinator>,
    registry: Arc<Registry>,
    events: UnboundedSender<Event>,
    lease: Duration,
) {
    let interval = MAX_MAINTENANCE_INTERVAL.min(lease / 4);
    let limit = request_timeout(&ConnectionPolicy::for_lease(lease));
    let keep_alive = async {
        loop {
            let _ = timeout(limit, coordinator.session()).await;
            sleep(interval).await;
        }
    };
    let delete = async |expired: ExpiredNode| {
        if let Ok(Ok(_)) = timeout(limit, coordinator.delete(&expired.path)).await {
            registry.finish_release(&expired.ticket, &expired.path);
        }
    };
    let sweep = async {
        loop {
            join_all(registry.release_expired().into_iter().map(&delete)).await;
            let _ = timeout(interval, registry.next_expiry()).await;
        }
    };
    let revoke = async {
        loop {
            coordinator.session_shortened().await;
            // The nodes stay for a while, so that their holders stop before others start.
            for ticket in registry.release_all(HANDOFF_LEASE) {
                let _ = events.send(Event::Revoked { ticket });
            }
        }
    };
    join3(keep_alive, sweep, revoke).await;
}
