//! Three independent Redis servers, of which one is cut off at a time.

use fastrand::Rng;

use super::redis::{self, PORT};
use super::{Promise, Site, Timeline};
use crate::partitions::host::{Host, Process, host_list};
use crate::partitions::namespace::Link;
use crate::partitions::plan::{NEAR_WORKER, Shape, Sides, links};
use crate::workload::Workload;

const HOSTS: [Host; 3] = [Host::server(0), Host::server(1), Host::server(2)];

pub struct Redlock {
    _processes: Vec<Process>,
}

impl Redlock {
    pub async fn start() -> Self {
        let mut processes = Vec::new();
        for host in HOSTS {
            processes.push(redis::start_server(host, "").await);
        }
        Self {
            _processes: processes,
        }
    }
}

impl Site for Redlock {
    const WORKLOAD: Workload = Workload {
        has_semaphores: false,
        has_slots: false,
        ..Workload::FULL
    };

    fn url(&self) -> String {
        format!("redlock://{}", host_list(&HOSTS, PORT))
    }

    fn primary(&self) -> Host {
        HOSTS[0]
    }

    /// Prefers the first server, where waiters queue.
    fn sides(&self, rng: &mut Rng) -> Sides {
        Sides::isolating(vec![HOSTS[rng.usize(..4) % 3]], &HOSTS)
    }

    /// The servers send each other nothing. So in a bridge, one worker loses one server instead.
    fn links(&self, shape: Shape, sides: &Sides) -> Vec<Link> {
        let worker = [Host::worker(NEAR_WORKER)];
        match shape {
            Shape::Bridge => [links(&worker, &sides.near), links(&sides.near, &worker)].concat(),
            _ => shape.links(sides),
        }
    }

    /// There is no failover, so this only gives the partition time to matter.
    async fn fail_over(&mut self, _: &Sides) {
        tokio::time::sleep(crate::LEASE).await;
    }

    async fn repair(&mut self, _: &Sides) {}

    fn promise(&self, _: &Sides, _: &Timeline) -> Promise {
        Promise {
            serves_far_side: true,
            window: None,
            lost_records: None,
        }
    }
}
