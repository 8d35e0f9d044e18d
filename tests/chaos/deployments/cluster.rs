//! A Redis Cluster of three shards with one replica each. With `replicas=1`, no failover loses a hold.

use std::time::Duration;

use support::cluster::Cluster;
use support::time::eventually;
use tokio::time::sleep;

use super::{Deployment, disconnect_clients, pause, stop_replication};
use crate::schedule::Target;
use crate::workload::DIRECTED_LOCK;

const SHARDS: usize = 3;

pub struct RedisCluster {
    pub cluster: Cluster,
    /// The nodes of the shard that stores the directed lock.
    primary: usize,
    replica: usize,
    slot: usize,
    /// The primary of another shard.
    neighbor: usize,
}

#[derive(Clone, Copy, Debug)]
pub enum Fault {
    /// Replication stops before the handoff. Then the primary crashes and is replaced.
    CrashPrimary,
    /// The replica takes over from a primary that keeps running.
    DeposePrimary,
    /// The directed lock's slot moves to another shard key by key, and slowly. It then moves back,
    /// atomically if the server can do that.
    MigrateSlot,
    PauseNode,
    DisconnectClients,
}

impl Deployment for RedisCluster {
    type Fault = Fault;

    const FAULTS: &[Fault] = &[
        Fault::CrashPrimary,
        Fault::DeposePrimary,
        Fault::MigrateSlot,
        Fault::PauseNode,
        Fault::DisconnectClients,
    ];

    async fn start() -> Self {
        let cluster = Cluster::start(SHARDS, SHARDS).await;
        for shard in 0..SHARDS {
            cluster.replicate(shard, SHARDS + shard).await;
        }
        let slot = cluster.slot_of(DIRECTED_LOCK);
        let primary = slot * SHARDS / 16384;
        Self {
            cluster,
            primary,
            replica: SHARDS + primary,
            slot,
            neighbor: (primary + 1) % SHARDS,
        }
    }

    fn url(&self, _: usize) -> String {
        format!("{}?replicas=1", self.cluster.url())
    }

    fn before_handoff(&mut self, fault: Fault) {
        if let Fault::CrashPrimary = fault {
            stop_replication(&self.cluster.nodes[self.primary]);
        }
    }

    async fn inject(&mut self, fault: Fault, target: Target) {
        match fault {
            Fault::CrashPrimary => {
                self.cluster.nodes[self.primary].kill();
                self.promote_replica();
                self.cluster.nodes[self.replica].restart();
            }
            Fault::DeposePrimary => self.promote_replica(),
            Fault::MigrateSlot => self.migrate_slot(target.duration / 2).await,
            Fault::PauseNode => pause(&self.cluster.nodes[target.member], target.duration).await,
            Fault::DisconnectClients => self.cluster.nodes.iter().for_each(disconnect_clients),
        }
        eventually("the replication link", || {
            self.cluster
                .ok(self.replica, "INFO replication")
                .text()
                .contains("master_link_status:up")
        })
        .await;
    }
}

impl RedisCluster {
    async fn migrate_slot(&self, step: Duration) {
        let (cluster, slot) = (&self.cluster, self.slot);
        // A node that has missed a change of owner could win the slot back, without its keys.
        cluster.wait_for_owner(slot, self.primary).await;
        cluster.open_slot(slot, self.primary, self.neighbor);
        sleep(step).await;
        cluster.move_slot(slot, self.primary, self.neighbor);
        cluster.wait_for_owner(slot, self.neighbor).await;
        sleep(step).await;
        cluster.move_slot_at_once(slot, self.neighbor, self.primary).await;
    }

    fn promote_replica(&mut self) {
        self.cluster.ok(self.replica, "CLUSTER FAILOVER TAKEOVER");
        std::mem::swap(&mut self.primary, &mut self.replica);
    }
}

#[test]
#[ignore = "needs Redis"]
fn keeps_its_guarantees() {
    crate::supervisor::run::<RedisCluster>("deployments::cluster::keeps_its_guarantees");
}
