//! An in-process backend for tests and examples.
//!
//! It must behave exactly like the Redis lock script, which `backend/tests/differential` checks with
//! random operations. Leases follow tokio's clock, so tests can pause and advance time.
//!
//! Start with `state`, which has the locking rules.

mod link;
mod state;

use std::collections::{BTreeMap, HashMap};
use std::sync::{Arc, LazyLock, Mutex, Weak};

use async_trait::async_trait;

use self::link::Link;
use self::state::{Entry, LockState};
use super::options::BackendOptions;
use crate::clock::Clock;
use crate::error::ConnectError;
use crate::protocol::{
    Backend, BackendHandle, Capabilities, FaultInjection, Feature, FencedRead, FencedWrite,
    LockInfo, Operation, Reply, Request, Result, Selection,
};
use crate::sync::MutexExt;
use crate::url::Url;

const FEATURES: &[Feature] = &[
    Feature::Semaphores,
    Feature::FairRwLocks,
    Feature::CountingSemaphores,
    Feature::FencedValues,
    Feature::KeptHolds,
    Feature::RemoteReentry,
    Feature::Assign,
    Feature::PerLockLeases,
    Feature::Transfer,
    Feature::Resize,
    Feature::FencedDelete,
    Feature::ContentionEvents,
];

const CAPABILITIES: Capabilities = Capabilities {
    restores_positions: true,
    ..Capabilities::new("memory", FEATURES)
};

/// Opens a private server, or the shared one that the URL names.
pub fn open(url: &Url, options: &BackendOptions) -> Result<BackendHandle, ConnectError> {
    let has_credentials = url.user.is_some() || url.password.is_some();
    if url.hosts.len() > 1 || !url.path.is_empty() || has_credentials {
        return Err(ConnectError::invalid(
            "invalid memory URL: expected memory:// or memory://name",
        ));
    }
    let server = match url.hosts.first() {
        Some(name) => Server::named(format!("{name} {}", options.namespace)),
        None => Arc::default(),
    };
    Ok(MemoryBackend::attach(server))
}

/// The state that clients share.
#[derive(Default)]
pub(super) struct Server {
    /// A released lock keeps its entry, which records its last fencing token.
    pub locks: BTreeMap<Arc<str>, LockState>,
    fenced_values: HashMap<String, FencedValue>,
}

struct FencedValue {
    token: i64,
    /// `None` after a deletion.
    value: Option<String>,
}

impl Server {
    fn update_fenced(&mut self, name: &str, token: i64, value: Option<String>) -> FencedWrite {
        let values = &mut self.fenced_values;
        if values.get(name).is_some_and(|stored| stored.token > token) {
            return FencedWrite::Stale;
        }
        values.insert(name.to_owned(), FencedValue { token, value });
        FencedWrite::Written
    }

    /// Returns the server with this name, which lives for as long as it has clients.
    fn named(name: String) -> Arc<Mutex<Self>> {
        static SERVERS: LazyLock<Mutex<HashMap<String, Weak<Mutex<Server>>>>> =
            LazyLock::new(Mutex::default);

        let mut servers = SERVERS.lock_unpoisoned();
        let server = servers.get(&name).and_then(Weak::upgrade).unwrap_or_default();
        servers.retain(|_, server| server.strong_count() > 0);
        servers.insert(name, Arc::downgrade(&server));
        server
    }
}

pub(super) struct MemoryBackend {
    server: Arc<Mutex<Server>>,
    events: Link,
}

impl MemoryBackend {
    pub fn attach(server: Arc<Mutex<Server>>) -> BackendHandle {
        let (sender, events) = Link::new();
        BackendHandle {
            backend: Arc::new(Self {
                server,
                events: sender,
            }),
            events,
        }
    }

    /// Imitates a round trip: the request takes effect on the first poll, and other tasks run
    /// before the reply arrives.
    async fn execute<T>(&self, request: impl FnOnce(&mut Server) -> T) -> Result<T> {
        self.events.ensure_open()?;
        let reachable = self.events.ensure_reachable();
        let reply = reachable.map(|()| request(&mut self.server.lock_unpoisoned()));
        tokio::task::yield_now().await;
        reply
    }

    fn apply(&self, server: &mut Server, operation: Operation, request: &Request) -> Reply {
        let caller = Entry::new(request.clone(), self.events.clone());
        let lock = server.locks.entry(request.lock.clone()).or_default();
        lock.apply(operation, &caller)
    }
}

impl FaultInjection for MemoryBackend {
    fn set_reachable(&self, is_reachable: bool) {
        self.events.set_reachable(is_reachable);
    }

    fn forget(&self, request: &Request) {
        let mut server = self.server.lock_unpoisoned();
        self.apply(&mut server, Operation::Revoke, request);
    }
}

#[async_trait]
impl Backend for MemoryBackend {
    fn capabilities(&self) -> Capabilities {
        CAPABILITIES
    }

    fn clock(&self) -> Clock {
        crate::clock::tokio_now
    }

    fn accepts_requests(&self) -> bool {
        self.events.ensure_reachable().is_ok()
    }

    fn close(&self) {
        self.events.close();
    }

    fn faults(self: Arc<Self>) -> Option<Arc<dyn FaultInjection>> {
        Some(self)
    }

    async fn call(&self, operation: Operation, request: &Request) -> Result<Reply> {
        self.execute(|server| self.apply(server, operation, request)).await
    }

    async fn inspect(&self, pattern: &str) -> Result<Vec<LockInfo>> {
        let selection = Selection::matching(pattern);
        self.execute(|server| {
            server
                .locks
                .iter()
                .filter(|(name, _)| selection.includes(name))
                .map(|(name, lock)| lock.snapshot(name))
                .filter(|lock| {
                    lock.is_paused || !lock.holders.is_empty() || !lock.waiters.is_empty()
                })
                .collect()
        })
        .await
    }

    async fn write_fenced(&self, name: &str, token: i64, value: &str) -> Result<FencedWrite> {
        self.execute(|server| server.update_fenced(name, token, Some(value.to_owned())))
            .await
    }

    async fn delete_fenced(&self, name: &str, token: i64) -> Result<FencedWrite> {
        self.execute(|server| server.update_fenced(name, token, None)).await
    }

    async fn list_fenced(&self, pattern: &str) -> Result<Vec<String>> {
        let selection = Selection::matching(pattern);
        self.execute(|server| {
            let names = server.fenced_values.keys().filter(|name| selection.includes(name));
            names.map(|name| name.to_string()).collect()
        })
        .await
    }

    async fn fence_and_read(&self, name: &str, token: i64) -> Result<FencedRead> {
        self.execute(|server| {
            let value = server.fenced_values.get(name).and_then(|stored| stored.value.clone());
            match server.update_fenced(name, token, value.clone()) {
                FencedWrite::Written => FencedRead::Current(value),
                FencedWrite::Stale => FencedRead::Stale,
            }
        })
        .await
    }

    async fn read_fenced(&self, name: &str) -> Result<Option<String>> {
        self.execute(|server| server.fenced_values.get(name)?.value.clone()).await
    }
}
