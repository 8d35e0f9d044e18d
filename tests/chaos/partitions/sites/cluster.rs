//! A Redis Cluster of three shards with one replica each.

use fastrand::Rng;

use super::redis::{self, PORT, has_replicas, is_primary, ok};
use super::{Promise, Site, Timeline};
use crate::partitions::host::{Host, Process, host_list, wait_until};
use crate::partitions::plan::Sides;
use crate::workload;

const SHARDS: usize = 3;
const SLOTS: usize = 16384;

pub struct Cluster {
    /// The primaries at the start, followed by their replicas. The first shard has the staged locks.
    hosts: Vec<Host>,
    /// The URL option.
    replicas: u8,
    _processes: Vec<Process>,
}

impl Cluster {
    pub async fn with_replicas() -> Self {
        Self::start(1).await
    }

    pub async fn with_default_url() -> Self {
        Self::start(0).await
    }

    async fn start(replicas: u8) -> Self {
        let hosts: Vec<_> = (0..2 * SHARDS).map(Host::server).collect();
        let mut processes = Vec::new();
        for (index, &host) in hosts.iter().enumerate() {
            let settings = format!(
                "cluster-enabled yes\ncluster-node-timeout 3000\ncluster-require-full-coverage no\n\
                 cluster-announce-ip {}",
                host.address()
            );
            processes.push(redis::start_server(host, &settings).await);
            ok(host, &format!("CLUSTER SET-CONFIG-EPOCH {}", index + 1));
        }
        assign_slots(&hosts[..SHARDS]);
        for (index, &host) in hosts.iter().enumerate() {
            for other in &hosts[..index] {
                ok(host, &format!("CLUSTER MEET {} {PORT}", other.address()));
            }
        }
        let site = Self {
            hosts,
            replicas,
            _processes: processes,
        };
        wait_until("the nodes to meet", async || site.has_healthy_nodes()).await;
        for (&primary, &replica) in site.hosts.iter().zip(&site.hosts[SHARDS..]) {
            let id = ok(primary, "CLUSTER MYID").text();
            ok(replica, &format!("CLUSTER REPLICATE {id}"));
        }
        wait_until("the replicas", async || site.is_settled()).await;
        site
    }

    fn shard(&self, index: usize) -> [Host; 2] {
        [self.hosts[index], self.hosts[SHARDS + index]]
    }

    fn has_healthy_nodes(&self) -> bool {
        self.hosts.iter().all(|&host| {
            let nodes = ok(host, "CLUSTER NODES").text();
            nodes.lines().count() == self.hosts.len()
                && !["fail", "handshake", "disconnected"].iter().any(|it| nodes.contains(it))
                && ok(host, "CLUSTER INFO").text().contains("cluster_state:ok")
        })
    }

    fn is_settled(&self) -> bool {
        let is_replicated = |index| self.shard(index).into_iter().any(|it| has_replicas(it, 1));
        let knows_roles =
            |&host| ok(host, "CLUSTER NODES").text().matches("slave").count() == SHARDS;
        self.has_healthy_nodes()
            && self.hosts.iter().all(knows_roles)
            && (0..SHARDS).all(is_replicated)
    }
}

/// Gives each primary a third of the slots, except that the first gets those of the staged locks.
fn assign_slots(primaries: &[Host]) {
    let slot_of =
        |name: String| ok(primaries[0], &format!("CLUSTER KEYSLOT {name}")).int() as usize;
    let staged: Vec<_> = workload::staged_names().map(slot_of).collect();
    let owner = |slot| match staged.contains(&slot) {
        true => 0,
        false => slot * SHARDS / SLOTS,
    };
    for (index, &primary) in primaries.iter().enumerate() {
        let slots = (0..SLOTS).filter(|slot| owner(*slot) == index);
        let slots: Vec<_> = slots.map(|slot| slot.to_string()).collect();
        ok(primary, &format!("CLUSTER ADDSLOTS {}", slots.join(" ")));
    }
}

impl Site for Cluster {
    fn url(&self) -> String {
        let seeds = host_list(&self.hosts, PORT);
        match self.replicas {
            0 => format!("redis-cluster://{seeds}"),
            count => format!("redis-cluster://{seeds}?replicas={count}"),
        }
    }

    fn primary(&self) -> Host {
        self.shard(0).into_iter().find(|host| is_primary(*host)).expect("a primary")
    }

    fn sides(&self, _: &mut Rng) -> Sides {
        Sides::isolating(vec![self.primary()], &self.hosts)
    }

    async fn fail_over(&mut self, sides: &Sides) {
        let is_promoted = |host: &Host| sides.far.contains(host) && is_primary(*host);
        wait_until("the failover", async || {
            self.shard(0).iter().any(is_promoted)
        })
        .await;
    }

    async fn repair(&mut self, _: &Sides) {
        wait_until("the old primary to rejoin", async || self.is_settled()).await;
    }

    fn promise(&self, _: &Sides, timeline: &Timeline) -> Promise {
        Promise {
            // The new primary needs the old one as its replica.
            serves_far_side: self.replicas == 0,
            window: None,
            lost_records: timeline.lost_records().filter(|_| self.replicas == 0),
        }
    }
}
