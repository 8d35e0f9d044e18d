//! A single Redis, a primary and a replica under Sentinel, or a cluster with a replica per shard.

use std::time::Duration;
use std::{fs, slice};

use anyhow::{Context, Result, bail, ensure};
use async_trait::async_trait;
use support::cluster::Cluster;
use support::sentinel::Group;
use support::server::Server;
use support::time::eventually;
use tokio::time::sleep;

use super::{Data, Deployment};
use crate::usage::CpuMeter;

const SHARDS: usize = 3;
/// Not the first, whose primary is the one in the URL.
const FAILING_SHARD: usize = 1;
/// The milliseconds after which a primary counts as down: the least that the manual allows for caches.
const DOWN_AFTER: &str = "3000";
/// The same outside a failover, so that a stall does not cause one.
const NEVER_DOWN: &str = "60000";

pub struct Redis {
    topology: Topology,
    /// Indexes into [`Topology::servers`].
    primaries: Vec<usize>,
    cpu: CpuMeter,
}

enum Topology {
    Single(Server),
    Sentinel(Group),
    Cluster(Cluster),
}

impl Topology {
    fn servers(&self) -> &[Server] {
        match self {
            Self::Single(server) => slice::from_ref(server),
            Self::Sentinel(group) => &group.servers,
            Self::Cluster(cluster) => &cluster.nodes,
        }
    }

    fn set_down_after(&self, millis: &str) {
        match self {
            Self::Single(_) => {}
            Self::Sentinel(group) => {
                for sentinel in &group.sentinels {
                    let setting = "down-after-milliseconds";
                    sentinel.connection().ok(&["SENTINEL", "SET", "main", setting, millis]);
                }
            }
            Self::Cluster(cluster) => cluster.set(&format!("cluster-node-timeout {millis}")),
        }
    }
}

impl Redis {
    pub fn single() -> Result<Self> {
        // Compression would prolong a restart.
        Self::new(
            Topology::Single(Server::start_with(&["--rdbcompression", "no"])),
            1,
        )
    }

    pub async fn sentinel() -> Result<Self> {
        Self::new(Topology::Sentinel(Group::start(1).await), 1)
    }

    pub async fn cluster() -> Result<Self> {
        let cluster = Cluster::start(SHARDS, SHARDS).await;
        for shard in 0..SHARDS {
            cluster.replicate(shard, SHARDS + shard).await;
        }
        Self::new(Topology::Cluster(cluster), SHARDS)
    }

    fn new(topology: Topology, primaries: usize) -> Result<Self> {
        topology.set_down_after(NEVER_DOWN);
        Ok(Self {
            topology,
            primaries: (0..primaries).collect(),
            cpu: CpuMeter::new()?,
        })
    }

    fn primaries(&self) -> impl Iterator<Item = &Server> {
        self.primaries.iter().map(|&index| &self.topology.servers()[index])
    }
}

#[async_trait(?Send)]
impl Deployment for Redis {
    fn url(&self) -> String {
        match &self.topology {
            Topology::Single(server) => server.url(),
            Topology::Sentinel(group) => group.url(),
            Topology::Cluster(cluster) => cluster.url(),
        }
    }

    fn cpu_time(&mut self) -> Duration {
        self.cpu.read(self.topology.servers().iter().map(Server::pid))
    }

    /// Asks for each key, because the server's total includes buffers that grow and shrink.
    async fn stored_bytes(&self) -> Result<i64> {
        let mut bytes = 0;
        for mut server in self.primaries().map(Server::connection) {
            for key in server.ok(&["KEYS", "*{rows:*}"]).strings() {
                // A past write leaves a hash with only its token, for a minute.
                if server.ok(&["HLEN", &key]).int() > 1 {
                    bytes += server.ok(&["MEMORY", "USAGE", &key, "SAMPLES", "0"]).int();
                }
            }
        }
        Ok(bytes)
    }

    async fn disconnect_clients(&mut self) -> Result<()> {
        for server in self.primaries() {
            let closed = server.connection().ok(&["CLIENT", "KILL", "TYPE", "pubsub"]).int();
            ensure!(closed > 0, "no client was connected to {}", server.url());
        }
        Ok(())
    }

    async fn stall(&mut self, time: Duration) -> Result<()> {
        self.primaries().for_each(|server| server.signal("STOP"));
        sleep(time).await;
        self.primaries().for_each(|server| server.signal("CONT"));
        Ok(())
    }

    async fn restart(&mut self, data: Data) -> Result<()> {
        let Topology::Single(server) = &mut self.topology else {
            bail!("only a single Redis can be restarted");
        };
        if data == Data::Kept {
            let reply = server.connection().try_call(&["SHUTDOWN", "SAVE"]);
            ensure!(reply.is_none(), "Redis did not shut down: {reply:?}");
        }
        self.cpu.read([server.pid()]);
        server.restart();
        if data == Data::Kept {
            // The next restart must not find it.
            let snapshot = server.socket().with_file_name("dump.rdb");
            fs::remove_file(snapshot).context("Redis has saved no snapshot")?;
        }
        Ok(())
    }

    async fn fail_over(&mut self) -> Result<()> {
        self.topology.set_down_after(DOWN_AFTER);
        match &mut self.topology {
            Topology::Single(_) => bail!("a single Redis has no replica"),
            Topology::Sentinel(group) => {
                group.servers[0].kill();
                eventually("the failover", || group.primary() == 1 && group.agrees()).await;
                self.primaries[0] = 1;
            }
            Topology::Cluster(cluster) => {
                // The replica takes the place of the dead node, which must not be asked again.
                cluster.nodes.swap(FAILING_SHARD, SHARDS + FAILING_SHARD);
                cluster.nodes.remove(SHARDS + FAILING_SHARD).kill();
                let mut replica = cluster.nodes[FAILING_SHARD].connection();
                eventually("the failover", || {
                    replica.ok(&["ROLE"]).items()[0].text() == "master"
                })
                .await;
            }
        }
        self.topology.set_down_after(NEVER_DOWN);
        Ok(())
    }
}
