//! etcd: a node is a key, and a client's session is one etcd lease per Raft term.
//!
//! Keys are ordered by their create revision, as in Go's `concurrency` and `recipes` packages, so
//! locks are shared with those. etcd can reorder requests, so deleting a key that does not exist
//! yet leaves a tombstone that blocks its creation.
//!
//! Start with [`ephemeral`], which has the locking rules, and then `keys.rs`.

mod connection;
mod diagnose;
mod error;
mod executor;
mod kept;
mod keys;
mod method;
mod proto;
mod reader;
mod rebind;
mod rpc;
mod session;
#[cfg(test)]
mod tests;
mod window;

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use futures_util::stream::BoxStream;

use self::connection::{Connection, Connector};
use self::kept::Deadline;
use self::keys::Keys;
use self::proto::{Compare, KeyRange, PutRequest, RequestOp, TxnRequest};
use self::reader::Reader;
use self::session::SessionLease;
use super::ephemeral::transport::{Credentials, Dialer, Failover};
use super::ephemeral::{
    self, Coordinator, EnqueueError, FencedValue, Node, Queue, Session, SessionEnd, SharedReads,
    TicketData, ValueNode, VersionedValue, Watch, WatchTarget, foreign_data,
};
use super::options::BackendOptions;
use super::policy::ConnectionPolicy;
use crate::error::ConnectError;
use crate::protocol::{
    BackendError, BackendHandle, Capabilities, Cause, Check, Feature, Request, Result, Selection,
};
use crate::url::{HostPort, Transport, Url, default_port};

/// The valid URL options, for error messages.
const URL_OPTIONS: &[&str] = &[
    "ca",
    "cert",
    "key",
    "tls_name",
    "skip_verify",
    "max_clock_skew",
];

const FEATURES: &[Feature] = &[
    Feature::Semaphores,
    Feature::FairRwLocks,
    Feature::CountingSemaphores,
    Feature::FencedValues,
    Feature::KeptHolds,
    Feature::ContentionEvents,
];

const CAPABILITIES: Capabilities = Capabilities::new("etcd", FEATURES);

const DEFAULT_PORT: u16 = default_port::ETCD;
/// Assumed to be longer than any request can be delayed.
const TOMBSTONE_TTL: Duration = Duration::from_secs(60 * 60);

/// Opens the backend, which connects in the background.
pub fn open(
    url: &mut Url,
    options: &BackendOptions,
    transport: Transport,
) -> Result<BackendHandle, ConnectError> {
    let etcd = Etcd::new(url, options, transport)?;
    Ok(ephemeral::open(etcd, url.hosts.join(","), options.lease))
}

struct Etcd {
    cluster: Failover<Arc<Connection>>,
    keys: Keys,
    lease: SessionLease,
    reader: Arc<Reader>,
    /// By lock name.
    reads: SharedReads<Arc<str>>,
}

impl Etcd {
    fn new(
        url: &mut Url,
        options: &BackendOptions,
        transport: Transport,
    ) -> Result<Self, ConnectError> {
        if url.hosts.is_empty() || !url.path.is_empty() || options.replicas > 0 {
            return Err(ConnectError::invalid(
                "invalid etcd URL: expected etcd://host1,host2,host3 without a path or `replicas`",
            ));
        }
        let keys = Keys::new(&options.namespace);
        let policy = ConnectionPolicy::for_lease(options.lease);
        let connector = Connector {
            dialer: Dialer::from_url(url, transport)?,
            credentials: Credentials::from_url(url, options)?,
            transport,
            header_key: keys.header_key(),
            response_timeout: policy.response_timeout(),
        };
        let members = url.hosts.iter().map(|host| HostPort::parse(host, DEFAULT_PORT));
        let members = members.collect::<Result<Vec<_>, _>>()?;
        if members.iter().any(|member| connector.origin(member).is_none()) {
            return Err(ConnectError::invalid(
                "invalid etcd host in the URL: expected a DNS name or an IP address",
            ));
        }
        let max_clock_skew = url.take_duration("max_clock_skew")?.map(|it| it.length);
        // TLS options with a plaintext scheme must fail before the password is sent.
        url.reject_unused_options(URL_OPTIONS)?;
        Ok(Self {
            cluster: Failover::spawn(connector, members, policy),
            lease: SessionLease::new(options.lease),
            reader: Arc::new(Reader::new(keys.clone(), max_clock_skew)),
            reads: SharedReads::new(),
            keys,
        })
    }

    async fn fetch_queue(&self, request: &Request) -> Result<Queue> {
        let connection = self.cluster.client().await?;
        let (reader, lock) = (self.reader.clone(), request.lock.clone());
        let read = Box::pin(async move { reader.read_queue(&connection, &lock).await });
        self.reads.read(request.lock.clone(), read).await
    }
}

#[async_trait]
impl Coordinator for Etcd {
    fn capabilities(&self) -> Capabilities {
        CAPABILITIES
    }

    fn is_connected(&self) -> bool {
        self.cluster.is_connected()
    }

    fn disconnects(&self) -> BoxStream<'static, ()> {
        self.cluster.disconnects()
    }

    /// The session's leases are always left to expire.
    fn close(&self, _: SessionEnd) {
        self.cluster.close();
    }

    async fn diagnose(&self) -> Result<Vec<Check>> {
        let connection = self.cluster.client().await?;
        Ok(diagnose::run(&connection, &self.keys).await)
    }

    async fn session(&self) -> Result<Session> {
        let connection = self.cluster.client().await?;
        self.lease.get(&connection).await
    }

    fn new_node_path(&self, request: &Request) -> String {
        self.keys.new_node(request)
    }

    async fn enqueue(
        &self,
        session: Session,
        request: &Request,
        path: &str,
    ) -> Result<Queue, EnqueueError> {
        let connection = self.cluster.client().await.map_err(EnqueueError::Rejected)?;
        let leases = self.lease.leases(session).map_err(EnqueueError::Rejected)?;
        let mut txn = TxnRequest {
            compare: vec![Compare::is_absent(&self.keys.tombstone(path))],
            success: vec![RequestOp::put(
                path,
                TicketData::encode(request),
                Some(leases.current),
            )],
            failure: Vec::new(),
        };
        // Normally the same transaction reads the queue, which saves a round trip.
        let claim =
            self.reads.claim(&request.lock).filter(|_| !self.reader.is_bulky(&request.lock));
        if claim.is_some() {
            txn.success.push(RequestOp::range(self.keys.queue(&request.lock)));
        }
        let mut response = match connection.txn(txn).await {
            Ok(response) => response,
            Err(error) if *error.cause() == Cause::LeaseMissing => {
                self.lease.discard(leases.current);
                return Err(EnqueueError::Rejected(error));
            }
            // The write that exceeds the quota is applied, although it is reported as failed.
            Err(error @ BackendError::Permanent(_)) => {
                return Err(match connection.delete(path).await {
                    Err(BackendError::Transient(_)) => EnqueueError::Uncertain(error),
                    _ => EnqueueError::Rejected(error),
                });
            }
            Err(error) => return Err(error.into()),
        };
        let Some(mut range) = response.responses.pop().and_then(|op| op.response_range) else {
            return Ok(self.fetch_queue(request).await?);
        };
        range.header = response.header;
        Ok(self.reader.parse_queue(&request.lock, range))
    }

    async fn read_queue(&self, session: Session, request: &Request) -> Result<Queue> {
        loop {
            let queue = self.fetch_queue(request).await?;
            let leases = self.lease.leases(session)?;
            let connection = self.cluster.client().await?;
            if !rebind::rebind(&connection, &self.keys, &leases, request, &queue).await? {
                return Ok(queue);
            }
        }
    }

    async fn watch(&self, request: &Request, target: &WatchTarget) -> Result<Watch> {
        let range = match target {
            WatchTarget::Queue => self.keys.queue(&request.lock),
            WatchTarget::Node(path) => KeyRange::single(path),
        };
        let changed = self.cluster.client().await?.watch(range).await?;
        let queue = self.fetch_queue(request).await?;
        Ok(Watch { queue, changed })
    }

    async fn touch(&self, path: &str) -> Result<()> {
        let put = PutRequest {
            key: path.into(),
            ignore_value: true,
            ignore_lease: true,
            ..PutRequest::default()
        };
        self.cluster.client().await?.put(put).await
    }

    async fn delete(&self, path: &str) -> Result<bool> {
        let connection = self.cluster.client().await?;
        while !connection.delete(path).await? {
            // The key's creation may still be in flight. If it wins this race, delete again.
            let lease = connection.grant_lease(TOMBSTONE_TTL).await?.id;
            let txn = TxnRequest {
                compare: vec![Compare::is_absent(path)],
                success: vec![RequestOp::put(&self.keys.tombstone(path), "", Some(lease))],
                failure: Vec::new(),
            };
            if connection.txn(txn).await?.succeeded {
                return Ok(false);
            }
        }
        Ok(true)
    }

    async fn detach(&self, kept: &Request, path: &str) -> Result<bool> {
        let connection = self.cluster.client().await?;
        let lease = connection.grant_lease(kept.lease).await?;
        let deadline = Deadline::after(kept.lease, lease.header.unwrap_or_default().raft_term);
        let txn = TxnRequest {
            compare: vec![Compare::is_absent(path)],
            success: Vec::new(),
            failure: vec![
                RequestOp::put(path, TicketData::encode(kept), Some(lease.id)),
                RequestOp::put(&self.keys.deadline(path), deadline.encode(), Some(lease.id)),
            ],
        };
        Ok(!connection.txn(txn).await?.succeeded)
    }

    async fn find_nodes(&self, selection: &Selection) -> Result<Vec<Node>> {
        let connection = self.cluster.client().await?;
        self.reader.find_nodes(&connection, selection).await
    }

    async fn find_values(&self, selection: &Selection) -> Result<Vec<String>> {
        let connection = self.cluster.client().await?;
        let listing = proto::RangeRequest::without_values(self.keys.matching(selection));
        let kvs = connection.range(listing).await?.kvs;
        Ok(kvs.iter().filter_map(|kv| self.keys.fenced_name(&kv.key)).collect())
    }

    async fn read_value(&self, name: &str, node: ValueNode) -> Result<VersionedValue> {
        let connection = self.cluster.client().await?;
        let key = self.keys.fenced_value(name, node);
        let Some(kv) = connection.range(KeyRange::single(&key)).await?.kvs.pop() else {
            return Ok(VersionedValue::default());
        };
        let content = FencedValue::decode(&kv.value);
        if content.is_none() || kv.lease_id().is_some() {
            return Err(foreign_data(&key));
        }
        Ok(VersionedValue {
            version: Some(kv.mod_revision),
            content,
        })
    }

    async fn compare_and_set(
        &self,
        name: &str,
        node: ValueNode,
        version: Option<i64>,
        data: Vec<u8>,
    ) -> Result<bool> {
        let connection = self.cluster.client().await?;
        let key = self.keys.fenced_value(name, node);
        let txn = TxnRequest {
            compare: vec![is_unchanged(&key, version)],
            success: vec![RequestOp::put(&key, data, None)],
            failure: Vec::new(),
        };
        Ok(connection.txn(txn).await?.succeeded)
    }

    async fn replace_floor(
        &self,
        name: &str,
        floor: &VersionedValue,
        version: Option<i64>,
        data: Vec<u8>,
    ) -> Result<bool> {
        let connection = self.cluster.client().await?;
        let key = self.keys.fenced_value(name, ValueNode::Value);
        let floor_key = self.keys.fenced_value(name, ValueNode::Floor);
        let txn = TxnRequest {
            compare: vec![
                is_unchanged(&key, version),
                is_unchanged(&floor_key, floor.version),
            ],
            success: vec![
                RequestOp::put(&key, data, None),
                RequestOp::delete(&floor_key),
            ],
            failure: Vec::new(),
        };
        Ok(connection.txn(txn).await?.succeeded)
    }
}

fn is_unchanged(key: &str, version: Option<i64>) -> Compare {
    match version {
        Some(revision) => Compare::has_mod_revision(key, revision),
        None => Compare::is_absent(key),
    }
}
