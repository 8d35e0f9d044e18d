//! The kinds of partition, and the sequence in which a run makes them.

use std::time::Duration;

use fastrand::Rng;

use super::host::Host;
use super::namespace::Link;
use crate::{LEASE, WORKERS};

/// The worker that is cut off together with the primary.
pub const NEAR_WORKER: usize = 0;

/// One of the workers that stay with the other servers.
pub const FAR_WORKER: usize = 1;

#[derive(Clone, Copy, PartialEq, Debug)]
pub enum Shape {
    /// The primary and one worker lose all other hosts.
    Isolated,
    /// The servers are split in the same way, but every worker reaches all of them.
    Bridge,
    /// Only the packets that leave the primary's side are lost.
    Outbound,
    /// Only the packets to the primary's side are lost.
    Inbound,
    /// Like `Isolated`, after the links have gone down and up several times.
    Flapping,
}

#[derive(Clone, Copy, PartialEq, Debug)]
pub enum Length {
    /// Heals after this time, which is less than a lease.
    Brief(Duration),
    /// Heals this long after the other side has a primary.
    PastFailover(Duration),
}

#[derive(Clone, Copy, Debug)]
pub struct Partition {
    pub shape: Shape,
    pub length: Length,
}

/// The servers on each side of a partition.
pub struct Sides {
    /// Starts with the primary.
    pub near: Vec<Host>,
    pub far: Vec<Host>,
}

impl Sides {
    pub fn isolating(near: Vec<Host>, servers: &[Host]) -> Self {
        let far = servers.iter().copied().filter(|host| !near.contains(host)).collect();
        Self { near, far }
    }
}

impl Shape {
    const ALL: [Self; 5] = [
        Self::Isolated,
        Self::Bridge,
        Self::Outbound,
        Self::Inbound,
        Self::Flapping,
    ];

    /// Returns the links that lose their packets.
    pub fn links(self, sides: &Sides) -> Vec<Link> {
        let (mut near, mut far) = (sides.near.clone(), sides.far.clone());
        if self != Self::Bridge {
            near.push(Host::worker(NEAR_WORKER));
            far.extend((FAR_WORKER..WORKERS).map(Host::worker));
        }
        match self {
            Self::Outbound => links(&near, &far),
            Self::Inbound => links(&far, &near),
            _ => [links(&near, &far), links(&far, &near)].concat(),
        }
    }
}

pub fn links(senders: &[Host], receivers: &[Host]) -> Vec<Link> {
    let from = |&from: &Host| receivers.iter().map(move |&to| Link { from, to });
    senders.iter().flat_map(from).collect()
}

/// Starts with a partition that lasts for `longest`. The others take each shape in turn, and every
/// third one is brief.
pub fn generate(count: usize, longest: Duration, rng: &mut Rng) -> Vec<Partition> {
    let partition = |index: usize| Partition {
        shape: Shape::ALL[index % Shape::ALL.len()],
        length: match index {
            0 => Length::PastFailover(longest),
            _ if index % 3 == 2 => Length::Brief(LEASE.mul_f64(0.1 + 0.8 * rng.f64())),
            _ => Length::PastFailover(LEASE.mul_f64(2.0 * rng.f64())),
        },
    };
    (0..count).map(partition).collect()
}
