//! A common interface to a single server and a cluster.

use std::collections::BTreeSet;
use std::sync::Arc;

use futures_util::FutureExt;
use futures_util::future::BoxFuture;

use super::cluster::Cluster;
use super::config::{Discovery, ServerConfig};
use super::connection::{Connection, Listener};
use super::exit::Exit;
use super::scripts::{Script, ScriptCall};
use crate::protocol::{BackendError, Result, ServerInfo, Strings};
use crate::runtime::join_all;

/// Enough to find a connected shard while most of a cluster is down.
const MAX_CANDIDATES: usize = 64;

pub enum Router {
    /// A standalone server, or the current primary of a Sentinel group.
    Single(Arc<Connection>),
    Cluster(Cluster),
}

impl Router {
    pub fn open(config: ServerConfig, channel: String, listener: Listener) -> Self {
        match &config.discovery {
            Discovery::Cluster { seeds } => {
                Self::Cluster(Cluster::open(seeds.clone(), config, channel, listener))
            }
            Discovery::Direct | Discovery::Sentinel(_) => {
                Self::Single(Arc::new(Connection::open(config, channel, listener)))
            }
        }
    }

    /// Returns the configuration for the [`exit`](super::exit). `config` is this router's own.
    pub fn exit_config(&self, config: &ServerConfig) -> ServerConfig {
        match self {
            Self::Single(connection) => {
                let mut config = config.for_exit(Exit::default());
                if let Some(primary) = connection.connected_address() {
                    (config.address, config.discovery) = (primary, Discovery::Direct);
                }
                config
            }
            Self::Cluster(cluster) => {
                let slots = Arc::new(cluster.slot_ranges());
                config.for_exit(Exit { slots })
            }
        }
    }

    /// Returns whether one script call can access the keys of different locks.
    pub fn allows_multi_key_calls(&self) -> bool {
        matches!(self, Self::Single(_))
    }

    pub fn accepts_requests(&self) -> bool {
        match self {
            Self::Single(connection) => connection.accepts_requests(),
            // It depends on the key, so a request is always worth trying.
            Self::Cluster(_) => true,
        }
    }

    pub fn check_health(&self) {
        let nodes = self.nodes();
        nodes.iter().for_each(|node| node.check_health());
        // A holder has to find a new primary before its epoch opens, and may send no request until then.
        if let Self::Cluster(cluster) = self
            && !nodes.iter().all(|node| node.is_connected())
        {
            cluster.request_refresh();
        }
    }

    /// Runs a script on the server that stores its first key.
    pub async fn eval(&self, call: &mut ScriptCall) -> Result<Strings> {
        match self {
            Self::Single(connection) => connection.eval(call).await,
            // Boxed to keep the future of a call to a single server small.
            Self::Cluster(cluster) => cluster.eval(call).boxed().await,
        }
    }

    /// Like [`eval`](Self::eval), for the calls outside the lock script's hot path.
    pub fn eval_boxed<'a>(&'a self, call: &'a mut ScriptCall) -> BoxFuture<'a, Result<Strings>> {
        self.eval(call).boxed()
    }

    /// Sends a command that uses only `key`, and changes nothing.
    pub async fn read(&self, key: &str, command: &[&str]) -> Result<Vec<String>> {
        match self {
            Self::Single(connection) => connection.send(command).await,
            Self::Cluster(cluster) => cluster.read(key, command).boxed().await,
        }
    }

    /// Returns the connection to the primary for `key`.
    pub fn connection_for(&self, key: &str) -> Result<Arc<Connection>> {
        match self {
            Self::Single(connection) => Ok(connection.clone()),
            Self::Cluster(cluster) => cluster.connection_for(key),
        }
    }

    /// Returns the connections to all primaries.
    pub fn nodes(&self) -> Vec<Arc<Connection>> {
        match self {
            Self::Single(connection) => vec![connection.clone()],
            Self::Cluster(cluster) => cluster.nodes(),
        }
    }

    /// Handles an error that a script has caught. See also [`Cluster::on_error`].
    pub fn on_error(&self, error: BackendError) -> BackendError {
        match self {
            Self::Single(connection) => {
                connection.log_if_full(&error);
                error
            }
            Self::Cluster(cluster) => cluster.on_error(error),
        }
    }

    pub fn accepts_requests_else_refresh(&self, key: &str) -> bool {
        match self {
            Self::Single(connection) => connection.accepts_requests(),
            Self::Cluster(cluster) => cluster.accepts_requests_else_refresh(key),
        }
    }

    /// Returns the keys of all hashes that match a `SCAN` pattern.
    pub async fn scan_hashes(&self, glob: &str) -> Result<BTreeSet<String>> {
        match self {
            Self::Single(connection) => connection.scan_hashes(glob).await,
            Self::Cluster(cluster) => cluster.scan_hashes(glob).await,
        }
    }

    /// Loads a script on every server. Errors are ignored, because a missing script causes a
    /// reconnect, which loads it.
    pub async fn preload(&self, script: &Script) {
        let command = ["SCRIPT", "LOAD", script.source];
        join_all(self.nodes().iter().map(|node| node.send(&command))).await;
    }

    pub async fn server_info(&self) -> Vec<ServerInfo> {
        join_all(self.nodes().iter().map(|node| node.server_info())).await
    }
}

/// Returns an unused lock name, on a connected server if possible. It is random, so that a retry
/// avoids a slot that is migrating or unassigned.
pub fn reachable_name(router: &Router, key_of: impl Fn(&str) -> String, client_id: &str) -> String {
    let random_name = || format!("{client_id}-{:08x}", fastrand::u32(..));
    std::iter::repeat_with(random_name)
        .take(MAX_CANDIDATES)
        .find(|name| router.accepts_requests_else_refresh(&key_of(name)))
        .unwrap_or_else(random_name)
}
