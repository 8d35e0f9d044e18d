//! The faults, and the servers that each of them needs.

use std::str::FromStr;
use std::thread::sleep;
use std::time::Duration;

use anyhow::{Error, Result, bail};
use support::cluster::Cluster;
use support::proxy::Proxy;
use support::sentinel::Group;
use support::server::Server;
use support::time::eventually;

/// How long a server is down, or how long it takes until a primary counts as down.
const OUTAGE: Duration = Duration::from_secs(5);

/// The cluster node that has the lock's slot, and its replica.
const PRIMARY: usize = 2;
const REPLICA: usize = 3;

#[derive(Clone, Copy, PartialEq)]
pub enum Fault {
    None,
    Disconnect(Duration),
    RestartWithAof,
    /// The snapshot has the first half of the queue, and the hold that preceded the jobs.
    RestartFromSnapshot,
    RestartWithoutData,
    SentinelCrash,
    ClusterCrash,
}

impl FromStr for Fault {
    type Err = Error;

    fn from_str(name: &str) -> Result<Self> {
        Ok(match name {
            "none" => Self::None,
            "drop" => Self::Disconnect(OUTAGE),
            "long-drop" => Self::Disconnect(3 * OUTAGE),
            "aof" => Self::RestartWithAof,
            "snapshot" => Self::RestartFromSnapshot,
            "empty" => Self::RestartWithoutData,
            "sentinel" => Self::SentinelCrash,
            "cluster" => Self::ClusterCrash,
            _ => bail!(
                "unknown fault {name:?}: expected none, drop, long-drop, aof, snapshot, empty, \
                 sentinel or cluster"
            ),
        })
    }
}

pub enum Deployment {
    Healthy(Server),
    Proxied {
        server: Server,
        proxy: Proxy,
        outage: Duration,
    },
    Restarting(Server),
    Sentinel(Group),
    Cluster(Cluster),
}

impl Deployment {
    pub fn start(fault: Fault) -> Result<Self> {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build()?;
        let server = |aof| Server::start_with(&["--appendonly", aof, "--maxclients", "16000"]);
        Ok(match fault {
            Fault::None => Self::Healthy(server("no")),
            Fault::Disconnect(outage) => {
                let server = server("no");
                Self::Proxied {
                    proxy: Proxy::to(server.port()),
                    server,
                    outage,
                }
            }
            Fault::RestartWithAof => Self::Restarting(server("yes")),
            Fault::RestartFromSnapshot | Fault::RestartWithoutData => {
                Self::Restarting(server("no"))
            }
            Fault::SentinelCrash => Self::Sentinel(runtime.block_on(start_sentinels())),
            Fault::ClusterCrash => Self::Cluster(runtime.block_on(start_cluster())),
        })
    }

    pub fn url(&self) -> String {
        match self {
            Self::Healthy(server) | Self::Restarting(server) => server.url(),
            Self::Proxied { proxy, .. } => proxy.url(),
            Self::Sentinel(group) => group.url(),
            Self::Cluster(cluster) => cluster.url(),
        }
    }

    /// Returns the server that has the lock before the fault.
    pub fn primary(&self) -> &Server {
        match self {
            Self::Healthy(server) | Self::Restarting(server) | Self::Proxied { server, .. } => {
                server
            }
            Self::Sentinel(group) => &group.servers[0],
            Self::Cluster(cluster) => &cluster.nodes[PRIMARY],
        }
    }

    pub fn inject_fault(&mut self) {
        match self {
            Self::Healthy(_) => {}
            Self::Proxied { proxy, outage, .. } => {
                proxy.refuse(true);
                proxy.disconnect();
                sleep(*outage);
                proxy.refuse(false);
            }
            Self::Restarting(server) => {
                server.kill();
                sleep(OUTAGE);
                server.restart();
            }
            Self::Sentinel(group) => group.servers[0].kill(),
            Self::Cluster(cluster) => cluster.nodes[PRIMARY].kill(),
        }
    }
}

async fn start_sentinels() -> Group {
    let group = Group::start(1).await;
    let millis = OUTAGE.as_millis().to_string();
    for sentinel in &group.sentinels {
        let command = [
            "SENTINEL",
            "SET",
            "main",
            "down-after-milliseconds",
            &millis,
        ];
        sentinel.connection().ok(&command);
    }
    group
}

async fn start_cluster() -> Cluster {
    let cluster = Cluster::start(3, 1).await;
    cluster.set(&format!("cluster-node-timeout {}", OUTAGE.as_millis()));
    cluster.wait_for_owner(cluster.slot_of("a"), PRIMARY).await;
    cluster.replicate(PRIMARY, REPLICA).await;
    // A node votes only for a replica that it knows of.
    let knows_replica = |node| cluster.ok(node, "CLUSTER NODES").text().contains("slave");
    eventually("news of the replica", || (0..REPLICA).all(knows_replica)).await;
    cluster
}
