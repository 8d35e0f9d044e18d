//! A Redis primary, one replica and three Sentinels. With `replicas=1`, no failover loses a hold.

use support::sentinel::Group;
use support::time::eventually;

use super::{Deployment, disconnect_clients, pause};
use crate::schedule::Target;

/// The `down-after-milliseconds` between failovers, so that load cannot cause an unplanned one.
const NO_FAILOVER: &str = "60000";

pub struct Sentinel {
    pub group: Group,
}

#[derive(Clone, Copy, Debug)]
pub enum Fault {
    /// Replication stops before the handoff. Then the primary crashes and is replaced.
    CrashPrimary,
    /// The primary is paused until it has been replaced, and resumes unaware of that.
    DeposePrimary,
    PausePrimary,
    PauseReplica,
    DisconnectClients,
}

impl Deployment for Sentinel {
    type Fault = Fault;

    const FAULTS: &[Fault] = &[
        Fault::CrashPrimary,
        Fault::DeposePrimary,
        Fault::PausePrimary,
        Fault::PauseReplica,
        Fault::DisconnectClients,
    ];

    async fn start() -> Self {
        let deployment = Self {
            group: Group::start(1).await,
        };
        deployment.set_down_after(NO_FAILOVER);
        deployment
    }

    fn url(&self, _: usize) -> String {
        format!("{}?replicas=1", self.group.url())
    }

    fn before_handoff(&mut self, fault: Fault) {
        if let Fault::CrashPrimary = fault {
            super::stop_replication(&self.group.servers[self.group.primary()]);
        }
    }

    async fn inject(&mut self, fault: Fault, target: Target) {
        let primary = self.group.primary();
        match fault {
            Fault::CrashPrimary => {
                self.group.servers[primary].kill();
                self.wait_for_replacement(primary).await;
                self.group.servers[primary].restart();
                self.rejoin(primary).await;
            }
            Fault::DeposePrimary => {
                self.group.servers[primary].signal("STOP");
                self.wait_for_replacement(primary).await;
                self.group.servers[primary].signal("CONT");
                tokio::time::sleep(target.duration / 4).await;
                self.rejoin(primary).await;
            }
            Fault::PausePrimary => pause(&self.group.servers[primary], target.duration).await,
            Fault::PauseReplica => pause(&self.group.servers[1 - primary], target.duration).await,
            Fault::DisconnectClients => disconnect_clients(&self.group.servers[primary]),
        }
    }
}

impl Sentinel {
    fn set_down_after(&self, millis: &str) {
        for sentinel in &self.group.sentinels {
            sentinel.connection().ok(&[
                "SENTINEL",
                "SET",
                "main",
                "down-after-milliseconds",
                millis,
            ]);
        }
    }

    async fn wait_for_replacement(&self, old_primary: usize) {
        self.set_down_after("1000");
        eventually("the failover", || {
            self.group.primary() != old_primary && self.group.agrees()
        })
        .await;
        self.set_down_after(NO_FAILOVER);
    }

    /// Demotes the old primary, which the Sentinels would do only after several seconds.
    async fn rejoin(&self, old_primary: usize) {
        let port = self.group.servers[1 - old_primary].port().to_string();
        self.group.servers[old_primary]
            .connection()
            .ok(&["REPLICAOF", "127.0.0.1", &port]);
        self.group.settle(1).await;
    }
}

#[test]
#[ignore = "needs Redis"]
fn keeps_its_guarantees() {
    crate::supervisor::run::<Sentinel>("deployments::sentinel::keeps_its_guarantees");
}
