//! Redisson's key format on Sentinel. Replication is asynchronous, so a failover may lose holds.

use super::Deployment;
use super::sentinel::{Fault, Sentinel};
use crate::schedule::Target;
use crate::workload::Workload;

pub struct Redisson(Sentinel);

impl Deployment for Redisson {
    type Fault = Fault;

    const FAULTS: &[Fault] = Sentinel::FAULTS;

    const WORKLOAD: Workload = Workload {
        has_semaphores: false,
        has_caches: false,
        has_slots: false,
        mixes_kinds: false,
    };

    async fn start() -> Self {
        Self(Sentinel::start().await)
    }

    fn url(&self, _: usize) -> String {
        self.0.group.url().replace("redis-", "redisson-")
    }

    fn may_lose_data(fault: Fault) -> bool {
        matches!(fault, Fault::CrashPrimary | Fault::DeposePrimary)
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
    crate::supervisor::run::<Redisson>("deployments::redisson::keeps_its_guarantees");
}
