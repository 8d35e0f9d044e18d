//! The backend handle that every conformance case receives, and helpers for tests that use one.

use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::join_all;
use lockwright::{Client, Connect, Guard, Lock, LockError};
use support::cluster::Cluster;
use support::redlock::Quorum;
use support::sentinel::Group;
use support::server::Server;
use support::service::Service;
use tokio::task::JoinHandle;

use crate::SECOND;
use crate::clients::wait_for_all_servers;

/// An isolated backend for one case: a dedicated server, or a namespace on a shared one.
pub enum Backend {
    Memory(String),
    Redis(Server),
    /// Servers that concurrently running cases may share. The last one to finish stops them.
    Service {
        _server: Arc<Deployment>,
        url: String,
    },
}

pub enum Deployment {
    Service(Service),
    Pooled { pooler: Service, _server: Service },
    Sentinel(Group),
    Cluster(Cluster),
    RedissonCluster(Cluster),
    Redlock(Quorum),
}

impl Deployment {
    pub fn url(&self) -> String {
        match self {
            Self::Service(service) => service.url(),
            Self::Pooled { pooler, .. } => pooler.url(),
            Self::Sentinel(group) => group.url(),
            Self::Cluster(cluster) => cluster.url(),
            Self::RedissonCluster(cluster) => cluster.redisson_url(),
            Self::Redlock(quorum) => quorum.url(),
        }
    }
}

impl Backend {
    pub fn memory() -> Self {
        Self::Memory(format!("memory://{}", fastrand::u64(..)))
    }

    pub fn redis() -> Self {
        Self::Redis(Server::start())
    }

    pub fn redlock() -> Self {
        let servers = Arc::new(Deployment::Redlock(Quorum::start()));
        Self::Service {
            url: servers.url(),
            _server: servers,
        }
    }

    pub fn service(
        shared: &Mutex<Weak<Deployment>>,
        start: impl FnOnce() -> Deployment,
        namespace: &str,
    ) -> Self {
        let mut shared = shared.lock().unwrap();
        let server = shared.upgrade().unwrap_or_else(|| Arc::new(start()));
        *shared = Arc::downgrade(&server);
        let url = format!("{}?namespace={namespace}", server.url());
        Self::Service {
            _server: server,
            url,
        }
    }

    pub fn url(&self) -> String {
        match self {
            Self::Memory(url) | Self::Service { url, .. } => url.clone(),
            Self::Redis(server) => server.url(),
        }
    }

    /// Connects a client that has its own settings. On Redlock and on a cluster, it first reaches every
    /// server, because a late connection can reorder waiters and makes caches confirm their entries.
    pub async fn connect(&self, connect: Connect) -> anyhow::Result<Client> {
        let client = connect.await?;
        if self.is_redlock() {
            wait_for_all_servers(&client).await?;
        } else if self.url().starts_with("redis-cluster") {
            // A name on each shard. Unlike a listing, this waits until the shard's epoch is open.
            for name in ["a", "b", "c"] {
                client.lock(name).is_locked().await?;
            }
        }
        Ok(client)
    }

    /// Connects a new client, which the server treats like a separate process.
    pub async fn client(&self) -> Client {
        let client =
            self.connect(Client::connect(self.url())).await.expect("connect to the server");
        // On a cluster, this opens the connection to every node before the case starts.
        client.inspect("*").await.expect("the request should succeed");
        client
    }

    /// Returns a semaphore. On Redlock it has one permit, and on Redisson it is an exclusive lock.
    pub fn semaphore(&self, client: &Client, name: &str, permits: u32) -> Lock {
        if self.is_redisson() {
            client.lock(name)
        } else if self.is_redlock() {
            client.semaphore(name, 1)
        } else {
            client.semaphore(name, permits)
        }
    }

    pub fn is_redlock(&self) -> bool {
        self.url().starts_with("redlock")
    }

    /// Half the time until the first renewal, which would reveal a loss without any message.
    pub fn notification_limit(&self) -> Duration {
        if self.is_redlock() {
            SECOND
        } else {
            5 * SECOND
        }
    }

    pub fn is_redisson(&self) -> bool {
        self.url().starts_with("redisson")
    }

    /// Such a backend refuses a name whose braces are not a hash tag.
    pub fn is_redisson_cluster(&self) -> bool {
        self.url().starts_with("redisson-cluster")
    }

    pub async fn clients<const N: usize>(&self) -> [Client; N] {
        let clients = join_all((0..N).map(|_| self.client())).await;
        clients.try_into().expect("exactly N clients")
    }
}

pub fn random_duration(limit: Duration) -> Duration {
    limit.mul_f64(fastrand::f64())
}

/// Starts acquiring a held lock, then moves the pending acquire to a new task.
pub fn spawn_waiter(lock: Lock) -> JoinHandle<std::result::Result<Guard, LockError>> {
    spawn_polled(lock.lock())
}

/// Like [`spawn_waiter`], for any way of acquiring.
pub fn spawn_polled<T: Send + 'static>(
    acquire: impl Future<Output = T> + Send + 'static,
) -> JoinHandle<T> {
    let mut waiter = Box::pin(acquire);
    assert!(
        (&mut waiter).now_or_never().is_none(),
        "the lock should be held"
    );
    tokio::spawn(waiter)
}

/// Returns the write lock if it must exclude `readers`, and the plain lock otherwise.
pub fn exclusive_lock(client: &Client, name: &str, readers: bool) -> Lock {
    if readers {
        client.rw_lock(name).write()
    } else {
        client.lock(name)
    }
}

/// Returns a guard that has inherited its hold from another task, and with it a token that the
/// backend does not know.
pub async fn acquire_by_local_handoff(lock: &Lock) -> std::result::Result<Guard, LockError> {
    let first = lock.lock().await?;
    let second = spawn_waiter(lock.clone());
    drop(first);
    second.await.expect("the waiter should not panic")
}
