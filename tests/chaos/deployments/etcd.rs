//! A three-member etcd cluster.

use support::service::Service;

use super::consensus::{Consensus, Flavor, Peer};

struct Etcd;

impl Flavor for Etcd {
    const SCHEME: &str = "etcd";
    const STATUS_REQUEST: &str = "GET /metrics HTTP/1.0\r\n\r\n";
    const LEADER_MARKER: &str = "\netcd_server_is_leader 1";

    fn start_member(index: usize, peers: &[Peer]) -> Service {
        let url = |port: u16| format!("http://127.0.0.1:{port}");
        let member = |(id, peer): (usize, &Peer)| format!("m{id}={}", url(peer.proxy.port()));
        let cluster: Vec<_> = peers.iter().enumerate().map(member).collect();
        Service::etcd_with(&[
            &format!("--name=m{index}"),
            &format!("--initial-cluster={}", cluster.join(",")),
            &format!("--listen-peer-urls={}", url(peers[index].port)),
            &format!(
                "--initial-advertise-peer-urls={}",
                url(peers[index].proxy.port())
            ),
        ])
    }
}

#[test]
#[ignore = "needs etcd"]
fn keeps_its_guarantees() {
    crate::supervisor::run::<Consensus<Etcd>>("deployments::etcd::keeps_its_guarantees");
}
