//! Faults on the network paths between workers and servers.

use std::time::Duration;

use support::proxy::Direction::{self, ToClient, ToServer};
use support::proxy::Proxy;
use tokio::time::sleep;

use crate::{MILLI, WORKERS};

/// A proxy from each worker to each server, so that one worker can be partitioned.
pub struct Network([Vec<Proxy>; WORKERS]);

impl Network {
    pub fn to(ports: &[u16]) -> Self {
        Self(std::array::from_fn(|_| {
            ports.iter().copied().map(Proxy::to).collect()
        }))
    }

    pub fn paths(&self, worker: usize) -> &[Proxy] {
        &self.0[worker]
    }
}

/// Returns the host list of a URL that uses `paths`.
pub fn hosts(paths: &[Proxy]) -> String {
    let hosts: Vec<_> = paths.iter().map(|path| format!("127.0.0.1:{}", path.port())).collect();
    hosts.join(",")
}

#[derive(Clone, Copy, Debug)]
pub enum NetworkFault {
    Disconnect,
    /// Existing connections drop traffic for good, and new ones work.
    HalfOpen(Direction),
    Partition(Direction),
    Delay,
}

impl NetworkFault {
    pub const ALL: [Self; 6] = [
        Self::Disconnect,
        Self::HalfOpen(ToServer),
        Self::HalfOpen(ToClient),
        Self::Partition(ToServer),
        Self::Partition(ToClient),
        Self::Delay,
    ];

    pub async fn inject(self, paths: &[Proxy], duration: Duration) {
        for path in paths {
            match self {
                Self::Disconnect => path.disconnect(),
                Self::HalfOpen(direction) => path.drop_traffic(direction),
                Self::Partition(direction) => path.black_hole(direction),
                Self::Delay => path.delay_between(Duration::ZERO, 200 * MILLI),
            }
        }
        if matches!(self, Self::Partition(_) | Self::Delay) {
            sleep(duration).await;
            paths.iter().for_each(Proxy::heal);
        }
    }
}
