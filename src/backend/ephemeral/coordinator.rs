//! The primitives that a coordination service must provide.

use std::time::Duration;

use async_trait::async_trait;
use futures_util::future::{BoxFuture, join_all};
use futures_util::stream::BoxStream;

use super::queue::{Node, Queue, WatchTarget};
use crate::backend::policy::ConnectionPolicy;
use crate::protocol::{BackendError, Capabilities, Check, Feature, Request, Result, Selection};

/// Returns the time allowed for one request, which may have to wait for a new connection.
pub fn request_timeout(policy: &ConnectionPolicy) -> Duration {
    policy.connect_timeout() + policy.response_timeout()
}

/// Returns the time allowed for a whole operation. It is generous, because the transport detects an
/// unresponsive server much sooner, and repeating a delayed operation only adds to the backlog.
pub fn operation_timeout(lease: Duration) -> Duration {
    lease.clamp(
        request_timeout(&ConnectionPolicy::for_lease(lease)),
        Duration::from_secs(60),
    )
}

pub fn timed_out() -> BackendError {
    BackendError::transient("request timed out")
}

pub fn foreign_data(path: &str) -> BackendError {
    BackendError::permanent(format!(
        "found another application's data in {path:?} \
         (use a different name or namespace, or move that data)"
    ))
}

/// Compares a version such as `3.5.9` with the oldest supported major and minor version.
pub fn check_version(service: &str, version: &str, oldest: [u32; 2]) -> Check {
    let numbers = version.split('.').map_while(|part| part.parse::<u32>().ok());
    if numbers.ge(oldest) {
        return Check::Passed(format!("{service} {version} is supported"));
    }
    let [major, minor] = oldest;
    Check::Failed(format!(
        "{service} {version} is not supported (use {major}.{minor} or later)"
    ))
}

/// The ZooKeeper session or etcd lease that a client's nodes are bound to.
#[derive(Clone, Copy)]
pub struct Session {
    pub id: i64,
    /// How long the session is certain to last without further contact, once a later `enqueue`
    /// or `read_queue` has succeeded.
    pub time_to_live: Duration,
}

/// What becomes of the session when its backend is closed.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum SessionEnd {
    /// It has no node that still counts, so the service may end it at once.
    Now,
    /// It must last as long as any [`Session`] has promised, because its end deletes its nodes.
    AtExpiry,
}

pub struct Watch {
    /// The queue, read after the watch was set.
    pub queue: Queue,
    pub changed: Change,
}

/// Resolves on the next change. It must fail if changes can no longer be observed, because waiters
/// rely on it instead of polling.
pub type Change = BoxFuture<'static, Result<()>>;

#[derive(Debug, thiserror::Error)]
pub enum EnqueueError {
    /// The node does not exist and never will, so it needs no deletion.
    #[error(transparent)]
    Rejected(BackendError),
    #[error(transparent)]
    Uncertain(#[from] BackendError),
}

/// The nodes of a fenced value, which [`fenced`](super::fenced) explains. Both hold a [`FencedValue`].
#[derive(Clone, Copy)]
pub enum ValueNode {
    Value,
    Floor,
}

#[derive(Default)]
pub struct VersionedValue {
    /// `None` if the node does not exist.
    pub version: Option<i64>,
    /// Also `None` if the node was created for a first write that has not happened yet.
    pub content: Option<FencedValue>,
}

impl VersionedValue {
    pub fn rejects(&self, token: i64) -> bool {
        self.content.as_ref().is_some_and(|content| content.token > token)
    }
}

/// Stored as `<token> <value>`.
pub struct FencedValue {
    pub token: i64,
    pub value: String,
}

impl FencedValue {
    pub fn encode(token: i64, value: &str) -> Vec<u8> {
        format!("{token} {value}").into_bytes()
    }

    /// Returns `None` for any data that `encode` cannot have produced.
    pub fn decode(data: &[u8]) -> Option<Self> {
        let (digits, value) = str::from_utf8(data).ok()?.split_once(' ')?;
        let token: i64 = digits.parse().ok()?;
        (token.to_string() == digits).then(|| Self {
            token,
            value: value.to_owned(),
        })
    }
}

#[async_trait]
pub trait Coordinator: Send + Sync + 'static {
    fn capabilities(&self) -> Capabilities;

    /// Returns how many bytes the node paths of one session may add up to.
    fn path_budget(&self) -> Option<usize> {
        None
    }

    fn is_connected(&self) -> bool;

    /// Yields whenever a connection has ended.
    fn disconnects(&self) -> BoxStream<'static, ()>;

    /// Closes the connection for good.
    fn close(&self, session_end: SessionEnd);

    async fn diagnose(&self) -> Result<Vec<Check>>;

    /// Returns the current session, or starts a new one if it has expired.
    async fn session(&self) -> Result<Session>;

    /// Completes when the session may end sooner than an earlier [`Session`] has promised.
    async fn session_shortened(&self) {
        std::future::pending().await
    }

    /// Returns a unique path for a new node. The service may append a sequence number to it.
    ///
    /// A path is never reused, because a delayed deletion could release a later holder's lock.
    fn new_node_path(&self, request: &Request) -> String;

    /// Creates a node at the end of the queue, and returns the queue.
    async fn enqueue(
        &self,
        session: Session,
        request: &Request,
        path: &str,
    ) -> Result<Queue, EnqueueError>;

    /// Guesses whether a queue is empty, on a service where that is cheaper than `read_queue`.
    async fn appears_empty(&self, _session: Session, _request: &Request) -> Result<bool> {
        Ok(false)
    }

    /// Reads the queue that `request` belongs in. The read must be linearizable.
    async fn read_queue(&self, session: Session, request: &Request) -> Result<Queue>;

    /// Like `read_queue`, for a batch of renewals.
    async fn read_queues(
        &self,
        session: Session,
        requests: &[Request],
    ) -> Result<Vec<Result<Queue>>> {
        Ok(join_all(requests.iter().map(|request| self.read_queue(session, request))).await)
    }

    async fn watch(&self, request: &Request, target: &WatchTarget) -> Result<Watch>;

    /// Triggers the watches on a node without changing its data or its position.
    async fn touch(&self, path: &str) -> Result<()>;

    /// Deletes a node and returns whether it existed. A delayed `enqueue` must not create it later.
    async fn delete(&self, path: &str) -> Result<bool>;

    /// Moves a node from the session to the ticket and lease of `kept`. Returns whether it existed.
    async fn detach(&self, _kept: &Request, _path: &str) -> Result<bool> {
        Err(self.capabilities().unsupported(Feature::KeptHolds))
    }

    /// Returns the nodes of the selected locks, in queue order for each lock.
    async fn find_nodes(&self, selection: &Selection) -> Result<Vec<Node>>;

    /// Returns the names of fenced values, including at least the selected ones.
    async fn find_values(&self, selection: &Selection) -> Result<Vec<String>>;

    /// Reads a fenced value linearizably. Fails if its node belongs to another application.
    async fn read_value(&self, name: &str, node: ValueNode) -> Result<VersionedValue>;

    /// Writes a value if it still has `version`, or is still absent. Returns whether it wrote.
    async fn compare_and_set(
        &self,
        name: &str,
        node: ValueNode,
        version: Option<i64>,
        data: Vec<u8>,
    ) -> Result<bool>;

    /// Like `compare_and_set` for the value's node. The same transaction deletes `floor`, which must be
    /// unchanged too.
    async fn replace_floor(
        &self,
        name: &str,
        floor: &VersionedValue,
        version: Option<i64>,
        data: Vec<u8>,
    ) -> Result<bool>;
}
