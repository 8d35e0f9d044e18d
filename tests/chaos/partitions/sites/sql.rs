//! A SQL primary with a synchronous replica, which fail over as the manual describes.
//!
//! The replica is promoted during the partition, and then commits alone. The old primary keeps
//! running until the heal, and is then replaced by a new replica.

use fastrand::Rng;
use tokio::time::sleep;

use super::{Promise, Site, Timeline};
use crate::LEASE;
use crate::partitions::host::{Host, Process};
use crate::partitions::plan::{Shape, Sides};

const HOSTS: [Host; 2] = [Host::server(0), Host::server(1)];

pub trait Database {
    fn url(hosts: &[Host]) -> String;

    async fn start_primary(host: Host) -> Process;

    /// Returns once the primary waits for this replica.
    async fn start_replica(host: Host, primary: Host) -> Process;

    async fn promote(replica: Host);

    async fn wait_for_replication(primary: Host);
}

pub struct Pair<D> {
    primary: Host,
    /// In the order of [`HOSTS`].
    processes: [Option<Process>; 2],
    _database: std::marker::PhantomData<D>,
}

impl<D: Database> Pair<D> {
    pub async fn start() -> Self {
        let [primary, replica] = HOSTS;
        Self {
            primary,
            processes: [
                Some(D::start_primary(primary).await),
                Some(D::start_replica(replica, primary).await),
            ],
            _database: std::marker::PhantomData,
        }
    }
}

impl<D: Database> Site for Pair<D> {
    fn url(&self) -> String {
        D::url(&HOSTS)
    }

    fn primary(&self) -> Host {
        self.primary
    }

    fn sides(&self, _: &mut Rng) -> Sides {
        Sides::isolating(vec![self.primary], &HOSTS)
    }

    async fn fail_over(&mut self, sides: &Sides) {
        // The time that a failover manager would take to notice.
        sleep(LEASE / 2).await;
        self.primary = sides.far[0];
        D::promote(self.primary).await;
    }

    async fn repair(&mut self, sides: &Sides) {
        let old = sides.near[0];
        if old == self.primary {
            return D::wait_for_replication(old).await;
        }
        let process = &mut self.processes[usize::from(old == HOSTS[1])];
        *process = None;
        *process = Some(D::start_replica(old, self.primary).await);
    }

    fn promise(&self, _: &Sides, timeline: &Timeline) -> Promise {
        Promise {
            // A client that reaches both servers can stay with the old one until that is stopped.
            serves_far_side: timeline.shape != Shape::Bridge,
            window: None,
            lost_records: None,
        }
    }
}
