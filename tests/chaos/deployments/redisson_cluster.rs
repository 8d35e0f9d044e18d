//! Redisson's key format on a cluster. With `replicas=1`, no failover loses a hold.

use super::Deployment;
use super::cluster::{Fault, RedisCluster};
use super::redisson::Redisson;
use crate::schedule::Target;
use crate::workload::Workload;

struct RedissonCluster(RedisCluster);

impl Deployment for RedissonCluster {
    type Fault = Fault;

    const FAULTS: &[Fault] = RedisCluster::FAULTS;

    const WORKLOAD: Workload = Redisson::WORKLOAD;

    async fn start() -> Self {
        Self(RedisCluster::start().await)
    }

    fn url(&self, _: usize) -> String {
        format!("{}?replicas=1", self.0.cluster.redisson_url())
    }

    fn before_handoff(&mut self, fault: Fault) {
        self.0.before_handoff(fault);
    }

    async fn inject(&mut self, fault: Fault, target: Target) {
        self.0.inject(fault, target).await;
    }
}

#[test]
#[ignore = "needs Redis"]
fn keeps_its_guarantees() {
    crate::supervisor::run::<RedissonCluster>(
        "deployments::redisson_cluster::keeps_its_guarantees",
    );
}
