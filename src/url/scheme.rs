//! The scheme table: which backend, topology and transport a URL selects.

use super::TLS_OPTIONS;
use crate::error::ConnectError;

/// How a Redis deployment is organized.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Topology {
    Standalone,
    Sentinel,
    Cluster,
}

/// How a Redis server is reached.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Transport {
    Tcp,
    Tls,
    Unix,
}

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
            "redisson-cluster" => Self::Redisson(Cluster, Tcp),
            "redissons-cluster" => Self::Redisson(Cluster, Tls),
            "mysql" | "mariadb" => Self::MySql,
            "postgres" | "postgresql" => Self::Postgres,
            "etcd" => Self::Etcd(Tcp),
            "etcds" => Self::Etcd(Tls),
            "zookeeper" => Self::ZooKeeper(Tcp),
            "zookeepers" => Self::ZooKeeper(Tls),
            _ => {
                return Err(ConnectError::invalid(
                    "unknown URL scheme: expected redis, rediss, valkey, redis+unix, \
                     redis-sentinel, redis-cluster, redlock, redisson, redisson-sentinel, \
                     redisson-cluster, postgres, mysql, etcd, zookeeper or memory",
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
    pub fn redis_url_options(self) -> Vec<&'static str> {
        let mut options = Vec::new();
        if self.transport().is_some() {
            options.extend(["allow_eviction", "db", "replicas"]);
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
}
