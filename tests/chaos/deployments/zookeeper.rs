//! A three-member ZooKeeper ensemble.

use support::service::Service;

use super::consensus::{Consensus, Flavor, Peer};
use crate::workload::Workload;

struct ZooKeeper;

impl Flavor for ZooKeeper {
    const SCHEME: &str = "zookeeper";
    /// As in Curator, a mutex and a read/write lock of the same name are independent.
    const WORKLOAD: Workload = Workload {
        mixes_kinds: false,
        ..Workload::FULL
    };
    const STATUS_REQUEST: &str = "srvr";
    const LEADER_MARKER: &str = "Mode: leader";

    fn start_member(index: usize, peers: &[Peer]) -> Service {
        let member = |(id, peer): (usize, &Peer)| {
            let port = if id == index {
                peer.port
            } else {
                peer.proxy.port()
            };
            format!("server.{id}=127.0.0.1:{port}:{}\n", peer.election_port)
        };
        Service::zookeeper_member(
            index,
            &peers.iter().enumerate().map(member).collect::<String>(),
        )
    }
}

#[test]
#[ignore = "needs ZooKeeper"]
fn keeps_its_guarantees() {
    crate::supervisor::run::<Consensus<ZooKeeper>>("deployments::zookeeper::keeps_its_guarantees");
}
