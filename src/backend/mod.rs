//! The implementations of [`Backend`](crate::protocol::Backend), and the function that opens
//! the one that a URL selects.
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
//! `protocol` and never on the engine.
//!
//! Start with `memory`, which states the locking rules in plain Rust.

mod credentials;
#[cfg(any(feature = "etcd", feature = "zookeeper"))]
mod ephemeral;
#[cfg(feature = "etcd")]
mod etcd;
#[cfg(feature = "network")]
mod history;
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
#[cfg(any(feature = "mysql", feature = "postgres"))]
mod sql_template;
#[cfg(test)]
mod tests;
#[cfg(feature = "zookeeper")]
mod zookeeper;

pub use credentials::{Credentials, Fetch, PasswordSource, Provider};
pub use options::BackendOptions;

use crate::error::ConnectError;
use crate::protocol::BackendHandle;
use crate::url::{BackendKind, Url};
use crate::{clock, runtime};

/// An ID ends its client's channel name, so a wildcard subscribes to all channels.
const OBSERVER_ID: &str = "*";

impl BackendKind {
    /// Opens the backend. Connection failures are reported by its first request.
    pub fn open(
        self,
        mut url: Url,
        options: &BackendOptions,
    ) -> Result<BackendHandle, ConnectError> {
        if self != Self::Memory {
            clock::ensure_not_paused()?;
        }
        let _runtime = self.runs_in_background().then(|| runtime::background().enter());
        let handle = self.open_on_current_runtime(&mut url, options)?;
        url.reject_unused_options(&self.redis_url_options())?;
        Ok(handle)
    }

    fn open_on_current_runtime(
        self,
        url: &mut Url,
        options: &BackendOptions,
    ) -> Result<BackendHandle, ConnectError> {
        match self {
            Self::Memory => memory::open(url, options),
            #[cfg(feature = "mysql")]
            Self::MySql => mysql::open(url, options),
            #[cfg(feature = "driver")]
            Self::Redis(topology, transport) => redis::open(url, options, topology, transport),
            #[cfg(feature = "driver")]
            Self::Redlock(transport) => redlock::open(url, options, transport),
            #[cfg(feature = "driver")]
            Self::Redisson(topology, transport) => {
                redisson::open(url, options, topology, transport)
            }
            #[cfg(feature = "postgres")]
            Self::Postgres => postgres::open(url, options),
            #[cfg(feature = "etcd")]
            Self::Etcd(transport) => etcd::open(url, options, transport),
            #[cfg(feature = "zookeeper")]
            Self::ZooKeeper(transport) => zookeeper::open(url, options, transport),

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
        }
    }

    /// Returns whether nothing listens at any address of a URL's `hosts`.
    #[cfg(feature = "network")]
    pub async fn is_refused_by_all(self, hosts: &[String]) -> bool {
        use crate::url::{Address, Topology::Sentinel, default_port};

        let port = match self {
            Self::Redis(Sentinel, _) | Self::Redisson(Sentinel, _) => default_port::SENTINEL,
            Self::Redis(..) | Self::Redisson(..) | Self::Redlock(_) => default_port::REDIS,
            Self::MySql => default_port::MYSQL,
            Self::Postgres => default_port::POSTGRES,
            Self::Etcd(_) => default_port::ETCD,
            Self::ZooKeeper(_) => default_port::ZOOKEEPER,
            Self::Memory => return false,
        };
        for host in hosts {
            match Address::parse(host, port) {
                Ok(host) if net::refuses_connections(&host).await => {}
                _ => return false,
            }
        }
        true
    }

    #[cfg(not(feature = "network"))]
    pub async fn is_refused_by_all(self, _: &[String]) -> bool {
        false
    }

    /// Returns whether the backend's tasks run on the background thread, where no application task
    /// can block them. Waking that thread costs little beside a commit, but much beside a Redis call.
    fn runs_in_background(self) -> bool {
        self != Self::Memory && self.transport().is_none()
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
        if matches!(self, Self::Redis(crate::url::Topology::Cluster, _)) {
            // No pattern matches a shard channel.
            return Err(ConnectError::invalid(
                "a cluster does not report the handoffs of other clients",
            ));
        }
        (options.client_id, options.is_secondary) = (OBSERVER_ID.to_owned(), true);
        self.open(url, &options)
    }
}
