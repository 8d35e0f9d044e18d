//! A Redis failover in two steps, between which the old and the new primary both accept writes.

use super::cluster::Cluster;
use super::proxy::Proxy;
use super::sentinel::{Sentinel, start_primary, start_replica, wait_for_replicas};
use super::server::Server;
use super::time::eventually;

/// How clients find the primary.
#[derive(Clone, Copy, Debug)]
pub enum Route {
    Sentinel,
    Proxy,
    /// The first shard fails over.
    Cluster {
        shards: usize,
    },
}

enum Front {
    /// It lacks a quorum, and so never starts a failover.
    Sentinel(Sentinel),
    Proxy(Proxy),
    Cluster,
}

pub struct Failover {
    /// The old primary, any other shards, and the replica.
    servers: Vec<Server>,
    front: Front,
}

impl Failover {
    pub async fn start(route: Route) -> Self {
        let servers = if let Route::Cluster { shards } = route {
            let cluster = Cluster::start(shards, 1).await;
            cluster.replicate(0, shards).await;
            cluster.nodes
        } else {
            let old = start_primary();
            let new = start_replica(&old);
            vec![old, new]
        };
        wait_for_replicas(&servers[0], 1).await;
        let port = servers[0].port();
        let front = match route {
            Route::Sentinel => {
                // It would demote the promoted replica again.
                servers[1].connection().ok(&["ACL", "SETUSER", "default", "-slaveof"]);
                Front::Sentinel(Sentinel::start(&format!("127.0.0.1 {port}"), ""))
            }
            Route::Proxy => Front::Proxy(Proxy::to(port)),
            Route::Cluster { .. } => Front::Cluster,
        };
        Self { servers, front }
    }

    pub fn old_primary(&self) -> &Server {
        &self.servers[0]
    }

    pub fn new_primary(&self) -> &Server {
        self.servers.last().unwrap()
    }

    /// A client that has connected to this stays on the old primary until [`finish`](Self::finish).
    pub fn url(&self) -> String {
        match &self.front {
            Front::Sentinel(it) => format!("redis-sentinel://127.0.0.1:{}/main", it.port()),
            Front::Proxy(proxy) => proxy.url(),
            Front::Cluster => {
                let seeds = self.servers.iter().map(|it| format!("127.0.0.1:{}", it.port()));
                format!("redis-cluster://{}", Vec::from_iter(seeds).join(","))
            }
        }
    }

    /// Promotes the replica once it has all writes so far. Returns a URL that leads to it.
    pub async fn promote(&self) -> String {
        let (mut old, mut new) = (
            self.old_primary().connection(),
            self.new_primary().connection(),
        );
        // This key is in the first quarter of the slots.
        old.ok(&["SET", "b", "marker"]);
        eventually("replication", || old.ok(&["WAIT", "1", "10"]).int() == 1).await;
        let url = self.new_primary().url();
        if !matches!(self.front, Front::Cluster) {
            new.ok(&["REPLICAOF", "NO", "ONE"]);
            return url;
        }
        // The others ignore a node that they have forgotten. This user can ask only it for the slots.
        let id = new.ok(&["CLUSTER", "MYID"]).text();
        let user = [
            "ACL", "SETUSER", "moved", "on", ">secret", "~*", "&*", "+@all",
        ];
        new.ok(&user);
        for server in &self.servers[..self.servers.len() - 1] {
            server.connection().ok(&[&user[..], &["-cluster"]].concat());
            // Since Redis 7.2, gossip may have done this already.
            server.connection().call(&["CLUSTER", "FORGET", &id]);
        }
        new.ok(&["CLUSTER", "FAILOVER", "TAKEOVER"]);
        url.replace("redis://", "redis-cluster://moved:secret@")
    }

    /// Sends new connections to the new primary, as a host name does that has moved.
    pub fn move_name(&self) {
        let Front::Proxy(proxy) = &self.front else {
            panic!("only a proxy can stand for a host name")
        };
        proxy.redirect_after(0, self.new_primary().port());
    }

    /// Kills the old primary, and sends its clients to the new one.
    pub fn finish(&mut self) {
        self.servers[0].kill();
        let port = self.new_primary().port().to_string();
        match &self.front {
            Front::Sentinel(sentinel) => {
                let mut sentinel = sentinel.connection();
                sentinel.ok(&["SENTINEL", "REMOVE", "main"]);
                sentinel.ok(&["SENTINEL", "MONITOR", "main", "127.0.0.1", &port, "2"]);
            }
            Front::Proxy(proxy) => proxy.redirect_after(0, self.new_primary().port()),
            Front::Cluster => {
                for shard in &self.servers[1..self.servers.len() - 1] {
                    shard.connection().ok(&["CLUSTER", "MEET", "127.0.0.1", &port]);
                }
            }
        }
    }
}
