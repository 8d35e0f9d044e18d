//! ZooKeeper: a node is an ephemeral sequential znode, named as Apache Curator names it.
//!
//! A follower can lag and a leader can be deposed without knowing it, so every read that decides a
//! grant or a renewal follows a transaction that a quorum has committed.
//! An ephemeral znode cannot leave its session, so kept holds are not supported.
//!
//! Start with [`ephemeral`], which has the locking rules, and then `keys.rs`.

mod client;
mod diagnose;
mod keys;
mod overflow;
mod reader;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::time::Duration;

use async_trait::async_trait;
use futures_util::future::{join, join_all};
use futures_util::stream::BoxStream;
use tokio::sync::Notify;

use self::client::{Acl, Client, Connector, CreateMode, Error, Settings, Unchanged};
use self::keys::Keys;
use self::reader::Reader;
use super::ephemeral::transport::{Credentials, Dialer, Failover};
use super::ephemeral::{
    self, Coordinator, EnqueueError, FencedValue, Node, Queue, Session, SessionEnd, ValueNode,
    VersionedValue, Watch, WatchTarget, foreign_data,
};
use super::options::BackendOptions;
use super::policy::ConnectionPolicy;
use crate::error::ConnectError;
use crate::protocol::{
    BackendError, BackendHandle, Capabilities, Check, Feature, Request, Result, Selection,
};
use crate::url::{HostPort, Transport, Url, default_port};

/// The valid URL options, for error messages.
const URL_OPTIONS: &[&str] = &[
    "ca",
    "cert",
    "key",
    "tls_name",
    "skip_verify",
    "acl",
    "jute_maxbuffer",
];

const FEATURES: &[Feature] = &[
    Feature::Semaphores,
    Feature::FairRwLocks,
    Feature::CountingSemaphores,
    Feature::FencedValues,
    Feature::ContentionEvents,
    Feature::SeparateKinds,
];

const CAPABILITIES: Capabilities = Capabilities {
    // A batch shares one transaction.
    renewal_batch_size: 100,
    ..Capabilities::new("ZooKeeper", FEATURES)
};

const DEFAULT_PORT: u16 = default_port::ZOOKEEPER;

/// Opens the backend, which connects in the background.
pub fn open(
    url: &mut Url,
    options: &BackendOptions,
    transport: Transport,
) -> Result<BackendHandle, ConnectError> {
    if url.hosts.is_empty() || options.replicas > 0 {
        return Err(ConnectError::invalid(
            "invalid ZooKeeper URL: expected zookeeper://host1,host2,host3[/path] without `replicas`",
        ));
    }
    let members = url.hosts.iter().map(|host| HostPort::parse(host, DEFAULT_PORT));
    let mut members = members.collect::<Result<Vec<_>, _>>()?;
    // Spreads clients over the ensemble.
    fastrand::shuffle(&mut members);
    let settings = Settings {
        dialer: Dialer::from_url(url, transport)?,
        credentials: Credentials::from_url(url, options)?,
        lease: options.lease,
        jute_maxbuffer: take_jute_maxbuffer(url)?,
    };
    let acl = Acl::from_url(url, settings.credentials.as_ref())?;
    // TLS options with a plaintext scheme must fail before the password is sent.
    url.reject_unused_options(URL_OPTIONS)?;

    let keys = Keys::new(&url.path, &options.namespace);
    let policy = ConnectionPolicy::for_lease(options.lease);
    let connector = Connector::new(settings.clone());
    let zookeeper = ZooKeeper {
        session_shortened: connector.shortened.clone(),
        leaves_session_open: connector.leaves_session_open.clone(),
        ensemble: Failover::spawn(connector, members, policy),
        reader: Reader::new(keys.clone()),
        settings,
        keys,
        acl,
    };
    Ok(ephemeral::open(
        zookeeper,
        url.hosts.join(","),
        options.lease,
    ))
}

fn take_jute_maxbuffer(url: &mut Url) -> Result<Option<usize>, ConnectError> {
    match url.take_option("jute_maxbuffer").map(|text| text.parse::<i32>()) {
        None => Ok(None),
        Some(Ok(bytes @ 1024..)) => Ok(Some(bytes as usize)),
        Some(_) => Err(ConnectError::invalid(
            "invalid URL option `jute_maxbuffer`: expected a number of bytes, at least 1024",
        )),
    }
}

struct ZooKeeper {
    ensemble: Failover<Arc<Client>>,
    session_shortened: Arc<Notify>,
    leaves_session_open: Arc<AtomicBool>,
    settings: Settings,
    keys: Keys,
    reader: Reader,
    /// Applies to every znode that the client creates.
    acl: Acl,
}

impl ZooKeeper {
    /// Returns the client of `session`. A request in a newer session would not keep it alive.
    async fn client_of(&self, session: Session) -> Result<Arc<Client>> {
        let client = self.ensemble.client().await?;
        if client.session.id != session.id {
            return Err(Error::SessionExpired.into());
        }
        if session.time_to_live > longest_lease(&client) {
            return Err(BackendError::transient("the session has been shortened"));
        }
        Ok(client)
    }
}

/// The rest of the session timeout covers the delay with which the leader learns of activity.
fn longest_lease(client: &Client) -> Duration {
    client.session.timeout * 2 / 3
}

#[async_trait]
impl Coordinator for ZooKeeper {
    fn capabilities(&self) -> Capabilities {
        CAPABILITIES
    }

    /// The server logs the end of a session as one record with all its paths. It cannot read back,
    /// or restart from, a record larger than twice `jute.maxbuffer`. This leaves a margin of 5 %.
    fn path_budget(&self) -> Option<usize> {
        Some(self.settings.max_request_bytes() / 10 * 19)
    }

    fn is_connected(&self) -> bool {
        self.ensemble.is_connected()
    }

    fn disconnects(&self) -> BoxStream<'static, ()> {
        self.ensemble.disconnects()
    }

    fn close(&self, session_end: SessionEnd) {
        if session_end == SessionEnd::AtExpiry {
            self.leaves_session_open.store(true, SeqCst);
        }
        self.ensemble.close();
    }

    async fn diagnose(&self) -> Result<Vec<Check>> {
        let client = self.ensemble.client().await?;
        Ok(diagnose::run(self, &client).await)
    }

    async fn session(&self) -> Result<Session> {
        let mut client = self.ensemble.client().await?;
        // After a pause, the session could run out before the leader learns of new activity.
        if client.time_to_live() < longest_lease(&client).min(self.settings.lease) / 2 {
            client.reconnect();
            let is_new = |other: &Arc<Client>| !Arc::ptr_eq(other, &client);
            client = self.ensemble.client_where(is_new).await?;
        }
        Ok(Session {
            id: client.session.id,
            time_to_live: client.time_to_live().min(longest_lease(&client)),
        })
    }

    async fn session_shortened(&self) {
        self.session_shortened.notified().await;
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
        let client = self.client_of(session).await.map_err(EnqueueError::Rejected)?;
        let parent = self.keys.lock(&request.lock);
        let failure = |error| match error {
            Error::NoChildrenForEphemerals => EnqueueError::Rejected(foreign_data(&parent)),
            error if error.is_permanent() => EnqueueError::Rejected(error.into()),
            error => EnqueueError::Uncertain(error.into()),
        };
        loop {
            // Pipelined. A session's requests run in order, so the read follows the commit.
            let create = client.create(path, CreateMode::EphemeralSequential, &self.acl);
            let (created, queue) = join(create, self.reader.list_queue(&client, request)).await;
            match created {
                Ok(node) => {
                    let queue = queue?;
                    if !keys::has_overflowed(&node) || queue.locate(request).is_some() {
                        return Ok(queue);
                    }
                    overflow::reset_counter(&client, &parent, &node).await?;
                }
                Err(Error::NoNode) => client
                    .create_all(&parent, CreateMode::Container, &self.acl)
                    .await
                    .map_err(failure)?,
                Err(error) => return Err(failure(error)),
            }
        }
    }

    async fn appears_empty(&self, session: Session, request: &Request) -> Result<bool> {
        let client = self.client_of(session).await?;
        Ok(self.reader.list_queue(&client, request).await?.nodes.is_empty())
    }

    async fn read_queue(&self, session: Session, request: &Request) -> Result<Queue> {
        let client = self.client_of(session).await?;
        client.after_quorum(self.reader.list_queue(&client, request)).await?
    }

    async fn read_queues(
        &self,
        session: Session,
        requests: &[Request],
    ) -> Result<Vec<Result<Queue>>> {
        let client = self.client_of(session).await?;
        let reads = requests.iter().map(|request| self.reader.list_queue(&client, request));
        Ok(client.after_quorum(join_all(reads)).await?)
    }

    async fn watch(&self, request: &Request, target: &WatchTarget) -> Result<Watch> {
        let client = self.ensemble.client().await?;
        let changed = match target {
            WatchTarget::Node(path) => client.watch_data(path),
            WatchTarget::Queue => client.watch_children(&self.keys.lock(&request.lock)),
        };
        // No quorum is needed: a change that this server has yet to apply will trigger the watch.
        let queue = self.reader.list_queue(&client, request).await?;
        Ok(Watch { queue, changed })
    }

    async fn touch(&self, path: &str) -> Result<()> {
        let client = self.ensemble.client().await?;
        match client.set_data(path, b"", None).await {
            Ok(()) | Err(Error::NoNode) => Ok(()),
            Err(error) => Err(error.into()),
        }
    }

    async fn delete(&self, path: &str) -> Result<bool> {
        let client = self.ensemble.client().await?;
        let mut path = path.to_owned();
        if !keys::has_sequence_number(&path) {
            // The reply to `create` was not seen. Requests run in order, so the node either is
            // listed now or will never exist.
            let (parent, prefix) = path.rsplit_once('/').unwrap_or_default();
            let names = client.after_quorum(client.list_children(parent)).await??.names;
            let Some(name) = names.iter().find(|name| name.starts_with(prefix)) else {
                return Ok(false);
            };
            path = format!("{parent}/{name}");
        }
        match client.delete(&path, None).await {
            Ok(()) => Ok(true),
            Err(Error::NoNode) => Ok(false),
            Err(error) => Err(error.into()),
        }
    }

    async fn find_nodes(&self, selection: &Selection) -> Result<Vec<Node>> {
        let client = self.ensemble.client().await?;
        self.reader.find_nodes(&client, selection).await
    }

    async fn find_values(&self, _selection: &Selection) -> Result<Vec<String>> {
        let client = self.ensemble.client().await?;
        let children = client.after_quorum(client.list_children(self.keys.root())).await??;
        Ok(children.names.iter().filter_map(|name| keys::fenced_name(name)).collect())
    }

    async fn read_value(&self, name: &str, node: ValueNode) -> Result<VersionedValue> {
        let client = self.ensemble.client().await?;
        let path = self.keys.fenced_value(name, node);
        let (data, stat) = match client.after_quorum(client.get_data(&path)).await? {
            Err(Error::NoNode) => return Ok(VersionedValue::default()),
            result => result?,
        };
        let content = FencedValue::decode(&data);
        let is_unwritten = data.is_empty() && stat.version == 0 && stat.num_children == 0;
        if stat.is_ephemeral || (content.is_none() && !is_unwritten) {
            return Err(foreign_data(&path));
        }
        Ok(VersionedValue {
            version: Some(stat.version.into()),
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
        let client = self.ensemble.client().await?;
        let path = self.keys.fenced_value(name, node);
        let Some(version) = version else {
            return self.create_unwritten(&client, &path).await;
        };
        self.write_value(&client, || {
            client.set_data(&path, &data, Some(version as i32))
        })
        .await
    }

    async fn replace_floor(
        &self,
        name: &str,
        floor: &VersionedValue,
        version: Option<i64>,
        data: Vec<u8>,
    ) -> Result<bool> {
        let client = self.ensemble.client().await?;
        let path = self.keys.fenced_value(name, ValueNode::Value);
        let floor_path = self.keys.fenced_value(name, ValueNode::Floor);
        // A transaction cannot require that a znode is absent.
        let (Some(version), Some(floor_version)) = (version, floor.version) else {
            self.create_unwritten(&client, &path).await?;
            return self.create_unwritten(&client, &floor_path).await;
        };
        let old = Unchanged {
            path: &floor_path,
            version: floor_version as i32,
        };
        let new = Unchanged {
            path: &path,
            version: version as i32,
        };
        self.write_value(&client, || client.delete_and_set_data(old, new, &data)).await
    }
}

impl ZooKeeper {
    /// Creates an empty znode, whose version 0 any writer may overwrite. Returns `false`, so that the caller
    /// reads again: another application may have created it first.
    async fn create_unwritten(&self, client: &Client, path: &str) -> Result<bool> {
        client.create_all(path, CreateMode::Persistent, &self.acl).await?;
        Ok(false)
    }

    /// Returns whether the conditional `write` has succeeded.
    async fn write_value<F>(&self, client: &Client, write: impl Fn() -> F) -> Result<bool>
    where
        F: Future<Output = Result<(), Error>>,
    {
        let mut outcome = write().await;
        if let Err(Error::TooLarge { size, .. }) = outcome
            && self.settings.jute_maxbuffer.is_none()
            && client.try_raise_limit(&self.settings, size).await?
        {
            outcome = write().await;
        }
        match outcome {
            Ok(()) => Ok(true),
            Err(Error::BadVersion | Error::NoNode) => Ok(false),
            Err(error) => Err(error.into()),
        }
    }
}
