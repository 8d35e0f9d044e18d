//! The implementations of [`Backend`](crate::protocol::Backend), and the table that maps a URL
//! scheme to one of them.
//!
//! | Module | Where the locking rules run | How a waiter is woken |
//! |---|---|---|
//! | `memory` | In this process | A channel |
//! | `redis` | A Lua script | Pub/sub handoff |
//! | `redlock` | The same script, on a majority of servers | Pub/sub, then a retry |
//! | `redisson` | A Lua script with Redisson's keys | Pub/sub, then a retry |
//! | `postgres` | SQL functions | `NOTIFY` handoff |
//! | `mysql` | Stored procedures | One poll per client, then a retry |
//! | `etcd`, `zookeeper` | In each client (`ephemeral`) | A watch, then a retry |
//!
//! Each backend has the same skeleton: its `CAPABILITIES`, an `open` function that validates the
//! URL and returns without waiting for the network, and a trait implementation. Backends depend on
//! `protocol` and never on the engine. No other module interprets a scheme.
//!
//! Start with `memory`, which states the locking rules in plain Rust.

#[cfg(any(feature = "etcd", feature = "zookeeper"))]
mod ephemeral;
#[cfg(feature = "etcd")]
mod etcd;
mod memory;
#[cfg(feature = "mysql")]
mod mysql;
#[cfg(feature = "network")]
mod net;
mod options;
#[cfg(feature = "network")]
mod policy;
#[cfg(feature = "postgres")]
mod postgres;
#[cfg(feature = "driver")]
mod redis;
#[cfg(feature = "driver")]
mod redisson;
#[cfg(feature = "driver")]
mod redlock;
#[cfg(feature = "zookeeper")]
mod zookeeper;

pub use options::{BackendOptions, Topology, Transport};

use crate::clock;
use crate::error::ConnectError;
use crate::protocol::BackendHandle;
use crate::url::{TLS_OPTIONS, Url};

/// The backend that a URL scheme selects, whether or not it was compiled in.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum BackendKind {
    Memory,
    Redis(Topology, Transport),
    Redlock(Transport),
    Redisson(Topology, Transport),
    MySql,
    Postgres,
    Etcd(Transport),
    ZooKeeper(Transport),
}

impl BackendKind {
    /// Looks up a scheme in the scheme table.
    pub fn from_scheme(scheme: &str) -> Result<Self, ConnectError> {
        use Topology::{Cluster, Sentinel, Standalone};
        use Transport::{Tcp, Tls, Unix};

        Ok(match scheme {
            "memory" => Self::Memory,
            "redis" | "valkey" => Self::Redis(Standalone, Tcp),
            "rediss" | "valkeys" => Self::Redis(Standalone, Tls),
            "redis+unix" | "valkey+unix" | "unix" => Self::Redis(Standalone, Unix),
            "redis-sentinel" | "valkey-sentinel" => Self::Redis(Sentinel, Tcp),
            "rediss-sentinel" | "valkeys-sentinel" => Self::Redis(Sentinel, Tls),
            "redis-cluster" | "valkey-cluster" => Self::Redis(Cluster, Tcp),
            "rediss-cluster" | "valkeys-cluster" => Self::Redis(Cluster, Tls),
            // The spellings of other Redis clients.
            "redis+socket" | "redis-socket" => Self::Redis(Standalone, Unix),
            "redis+sentinel" | "valkey+sentinel" => Self::Redis(Sentinel, Tcp),
            "rediss+sentinel" | "valkeys+sentinel" => Self::Redis(Sentinel, Tls),
            "redis+cluster" | "valkey+cluster" => Self::Redis(Cluster, Tcp),
            "rediss+cluster" | "valkeys+cluster" => Self::Redis(Cluster, Tls),

            "redlock" => Self::Redlock(Tcp),
            "redlocks" => Self::Redlock(Tls),
            "redisson" => Self::Redisson(Standalone, Tcp),
            "redissons" => Self::Redisson(Standalone, Tls),
            "redisson+unix" => Self::Redisson(Standalone, Unix),
            "redisson-sentinel" => Self::Redisson(Sentinel, Tcp),
            "redissons-sentinel" => Self::Redisson(Sentinel, Tls),
            "mysql" | "mariadb" => Self::MySql,
            "postgres" | "postgresql" => Self::Postgres,
            "etcd" => Self::Etcd(Tcp),
            "etcds" => Self::Etcd(Tls),
            "zookeeper" => Self::ZooKeeper(Tcp),
            "zookeepers" => Self::ZooKeeper(Tls),
            "redisson-cluster" | "redissons-cluster" => {
                let base = scheme.trim_end_matches("-cluster");
                return Err(ConnectError::invalid(format!(
                    "the Redisson backend does not support Redis Cluster \
                     (use {base}:// or {base}-sentinel://)"
                )));
            }
            _ => {
                return Err(ConnectError::invalid(
                    "unknown URL scheme: expected redis, rediss, valkey, redis+unix, \
                     redis-sentinel, redis-cluster, redlock, redisson, postgres, mysql, etcd, zookeeper \
                     or memory",
                ));
            }
        })
    }

    /// Returns how Redis servers are reached, or `None` if the backend does not use Redis.
    pub fn transport(self) -> Option<Transport> {
        match self {
            Self::Redis(_, transport) | Self::Redisson(_, transport) | Self::Redlock(transport) => {
                Some(transport)
            }
            _ => None,
        }
    }

    /// Returns the Redis topology, if the backend offers a choice.
    pub fn topology(self) -> Option<Topology> {
        match self {
            Self::Redis(topology, _) | Self::Redisson(topology, _) => Some(topology),
            _ => None,
        }
    }

    /// Returns whether locks are stored in another library's format, which has no namespace.
    pub fn shares_locks_with_other_libraries(self) -> bool {
        matches!(
            self,
            Self::Redisson(..) | Self::Etcd(_) | Self::ZooKeeper(_)
        )
    }

    /// Returns the valid URL options of a Redis scheme. The other backends check their own.
    fn redis_url_options(self) -> Vec<&'static str> {
        let mut options = Vec::new();
        if self.transport().is_some() {
            options.extend(["db", "replicas"]);
        }
        if let Self::Redis(..) = self {
            options.extend(["polling", "token_scale"]);
        }
        if self.topology() == Some(Topology::Sentinel) {
            options.extend(["sentinel_user", "sentinel_password"]);
        }
        if self.transport() == Some(Transport::Tls) {
            options.extend(TLS_OPTIONS);
        }
        options
    }

    /// Opens the backend. Connection failures are reported by its first request.
    #[cfg_attr(not(feature = "driver"), allow(unused_mut))]
    pub fn open(
        self,
        mut url: Url,
        options: &BackendOptions,
    ) -> Result<BackendHandle, ConnectError> {
        if self != Self::Memory {
            clock::ensure_not_paused()?;
        }
        let handle = match self {
            Self::Memory => memory::open(&url, options),
            #[cfg(feature = "mysql")]
            Self::MySql => mysql::open(&mut url, options),
            #[cfg(feature = "driver")]
            Self::Redis(topology, transport) => redis::open(&mut url, options, topology, transport),
            #[cfg(feature = "driver")]
            Self::Redlock(transport) => redlock::open(&mut url, options, transport),
            #[cfg(feature = "driver")]
            Self::Redisson(topology, transport) => {
                redisson::open(&mut url, options, topology, transport)
            }
            #[cfg(feature = "postgres")]
            Self::Postgres => postgres::open(&mut url, options),
            #[cfg(feature = "etcd")]
            Self::Etcd(transport) => etcd::open(&mut url, options, transport),
            #[cfg(feature = "zookeeper")]
            Self::ZooKeeper(transport) => zookeeper::open(&mut url, options, transport),

            #[cfg(not(feature = "driver"))]
            Self::Redis(..) | Self::Redlock(_) | Self::Redisson(..) => {
                Err(options::missing_feature("fred"))
            }
            #[cfg(not(feature = "mysql"))]
            Self::MySql => Err(options::missing_feature("mysql")),
            #[cfg(not(feature = "postgres"))]
            Self::Postgres => Err(options::missing_feature("postgres")),
            #[cfg(not(feature = "etcd"))]
            Self::Etcd(_) => Err(options::missing_feature("etcd")),
            #[cfg(not(feature = "zookeeper"))]
            Self::ZooKeeper(_) => Err(options::missing_feature("zookeeper")),
        }?;
        url.reject_unused_options(&self.redis_url_options())?;
        Ok(handle)
    }

    /// Opens the backend so that it receives the events of every client in the namespace.
    pub fn open_observer(
        self,
        url: Url,
        mut options: BackendOptions,
    ) -> Result<BackendHandle, ConnectError> {
        if !matches!(self, Self::Redis(..) | Self::Redlock(_)) {
            return Err(ConnectError::invalid(
                "only the Redis and Redlock backends report the handoffs of other clients",
            ));
        }
        // The ID ends the client's channel name, so a wildcard subscribes to all channels.
        options.client_id = "*".to_owned();
        self.open(url, &options)
    }
}
