//! The servers that these tests use, and the ways in which they lose their data.

use lockwright::Client;
use support::cluster::Cluster;
use support::sentinel::Sentinel;
use support::server::Server;
use support::snapshot::Snapshot;
use support::time::with_timeout;

use crate::Result;
use crate::harness::{command, connect};

pub const VOLATILE_LRU: [&str; 4] = ["--maxmemory", "8mb", "--maxmemory-policy", "volatile-lru"];

/// The rules of `docs/backends/redis.md`.
const MINIMUM_ACL: &str = "resetchannels ~lockwright:* &lockwright:wake:* +info +select \
    +cluster|slots +subscribe +script|load +evalsha +time +exists +pexpire +persist +hlen +pttl +hdel \
    +hgetall +hmget +hset +lindex +linsert +lpop +lpos +lrange +lrem +rpush +publish \
    +pubsub|numsub +scan";

#[derive(Clone, Copy, Debug)]
pub enum Fault {
    Restart,
    /// A restart with the data of the last [`Deployment::save`].
    OldSnapshot,
    Flush,
}

pub struct Deployment {
    pub servers: Vec<Server>,
    pub url: String,
    snapshots: Vec<Snapshot>,
    _sentinel: Option<Sentinel>,
}

impl Fault {
    pub const ALL: [Self; 3] = [Self::Restart, Self::OldSnapshot, Self::Flush];
}

impl Deployment {
    pub fn single() -> Self {
        let server = Server::start();
        Self::new(server.url(), vec![server])
    }

    pub fn polling() -> Self {
        let server = Server::start();
        Self::new(server.url() + "?polling=true", vec![server])
    }

    /// Its user has the minimum ACL, except for the rules in `without`. The server may evict keys,
    /// so that the client also has to pin them.
    pub fn restricted(without: &[&str]) -> Self {
        let rules = MINIMUM_ACL.split(' ').filter(|rule| !without.contains(rule));
        let user = ["--user", "worker", "on", ">secret"].into_iter().chain(rules);
        let server = Server::start_with(&Vec::from_iter(user.chain(VOLATILE_LRU)));
        Self::new(
            server.url().replace("://", "://worker:secret@"),
            vec![server],
        )
    }

    /// The Sentinel lacks a quorum, and so never starts a failover.
    pub fn sentinel() -> Self {
        let server = Server::start();
        let sentinel = Sentinel::start(&format!("127.0.0.1 {}", server.port()), "");
        let url = format!("redis-sentinel://127.0.0.1:{}/main", sentinel.port());
        Self {
            _sentinel: Some(sentinel),
            ..Self::new(url, vec![server])
        }
    }

    pub async fn cluster() -> Self {
        let cluster = Cluster::start(2, 0).await;
        Self::new(cluster.url(), cluster.nodes)
    }

    fn new(url: String, servers: Vec<Server>) -> Self {
        Self {
            servers,
            url,
            snapshots: Vec::new(),
            _sentinel: None,
        }
    }

    pub async fn connect(&self) -> Client {
        connect(self.url.clone()).await
    }

    pub fn save(&mut self) {
        self.snapshots = self.servers.iter().map(Snapshot::take).collect();
    }

    /// Makes every server lose its data.
    pub fn inject(&mut self, fault: Fault) {
        for (index, server) in self.servers.iter_mut().enumerate() {
            match fault {
                Fault::Restart => server.restart(),
                Fault::OldSnapshot => self.snapshots[index].restart(server),
                Fault::Flush => drop(command(server, "FLUSHALL")),
            }
        }
    }
}

/// Waits until a single server grants locks again.
pub async fn wait_for_gate(client: &Client) -> Result {
    Ok(with_timeout("the gate", client.lock("unrelated").lock())
        .await?
        .unlock()
        .await?)
}

/// Returns a field of the only epoch in `namespace`. See `lua/epoch.v1.lua`.
pub fn epoch_field(server: &Server, namespace: &str, field: &str) -> Option<String> {
    let keys = command(server, &format!("KEYS {namespace}:{{lockwright:epoch:*")).strings();
    assert!(keys.len() <= 1, "{keys:?}");
    let fields = command(server, &format!("HGETALL {}", keys.first()?)).strings();
    fields.chunks(2).find(|pair| pair[0] == field).map(|pair| pair[1].clone())
}

/// Returns the `PTTL` of a lock's hash: -1 if it has no expiry, and -2 if it is missing.
pub fn time_to_live(server: &Server, name: &str) -> i64 {
    command(server, &format!("PTTL lockwright:{{{name}}}")).int()
}
