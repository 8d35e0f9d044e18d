//! A three-member cluster with an elected leader. No fault may cost it a hold.

use std::io::{self, Write};
use std::marker::PhantomData;
use std::net::TcpStream;

use support::proxy::{Direction, Proxy};
use support::server::free_port;
use support::service::Service;
use support::time::eventually;
use tokio::time::sleep;

use super::Deployment;
use crate::LEASE;
use crate::network::{Network, hosts};
use crate::schedule::Target;
use crate::workload::Workload;

/// What distinguishes one consensus service from another.
pub trait Flavor {
    const SCHEME: &str;
    const WORKLOAD: Workload = Workload::FULL;
    /// A request to the client port, to which only the leader's reply contains `LEADER_MARKER`.
    const STATUS_REQUEST: &str;
    const LEADER_MARKER: &str;

    fn start_member(index: usize, peers: &[Peer]) -> Service;
}

/// Where the other members reach a member.
pub struct Peer {
    pub port: u16,
    /// In front of `port`.
    pub proxy: Proxy,
    #[cfg(feature = "zookeeper")]
    pub election_port: u16,
}

impl Peer {
    fn new() -> Self {
        let port = free_port();
        Self {
            port,
            proxy: Proxy::to(port),
            #[cfg(feature = "zookeeper")]
            election_port: free_port(),
        }
    }
}

pub struct Consensus<F> {
    members: [Service; 3],
    peers: [Peer; 3],
    leader: usize,
    network: Network,
    flavor: PhantomData<F>,
}

#[derive(Clone, Copy, Debug)]
pub enum Fault {
    CrashLeader,
    CrashMember,
    PauseLeader,
    /// Both followers are paused, which leaves the leader with clients but without a quorum.
    IsolateLeader,
    /// The followers cannot reach the leader and elect another, while all three keep their clients.
    PartitionLeader,
    /// No member can replicate to another.
    PartitionAll,
}

impl<F: Flavor> Deployment for Consensus<F> {
    type Fault = Fault;

    const FAULTS: &[Fault] = &[
        Fault::CrashLeader,
        Fault::CrashMember,
        Fault::PauseLeader,
        Fault::IsolateLeader,
        Fault::PartitionLeader,
        Fault::PartitionAll,
    ];

    const WORKLOAD: Workload = F::WORKLOAD;

    async fn start() -> Self {
        let peers = [(); 3].map(|()| Peer::new());
        // No member becomes ready without a quorum.
        let members = std::thread::scope(|scope| {
            let peers = &peers;
            [0, 1, 2]
                .map(|index| scope.spawn(move || F::start_member(index, peers)))
                .map(|member| member.join().expect("start a member"))
        });
        let network = Network::to(&members.each_ref().map(Service::port));
        let mut deployment = Self {
            members,
            peers,
            leader: 0,
            network,
            flavor: PhantomData,
        };
        eventually("a leader", || deployment.update_leader()).await;
        deployment
    }

    fn url(&self, worker: usize) -> String {
        format!("{}://{}", F::SCHEME, hosts(self.paths(worker)))
    }

    fn paths(&self, worker: usize) -> &[Proxy] {
        self.network.paths(worker)
    }

    /// Finding the leader any later would make the fault miss the handoff.
    fn before_handoff(&mut self, _: Fault) {
        self.update_leader();
    }

    async fn inject(&mut self, fault: Fault, target: Target) {
        let leader = self.leader;
        match fault {
            Fault::CrashLeader => self.crash(leader, target).await,
            Fault::CrashMember => self.crash(target.member, target).await,
            Fault::PauseLeader => self.pause(&[leader], target).await,
            Fault::PartitionLeader => partition(&self.peers[leader..=leader], target).await,
            Fault::PartitionAll => partition(&self.peers, target).await,
            Fault::IsolateLeader => self.pause(&[(leader + 1) % 3, (leader + 2) % 3], target).await,
        }
    }
}

impl<F: Flavor> Consensus<F> {
    /// Returns whether there is a leader at present.
    fn update_leader(&mut self) -> bool {
        let is_leader =
            |member| Self::status(member).is_ok_and(|text| text.contains(F::LEADER_MARKER));
        let leader = self.members.iter().position(is_leader);
        self.leader = leader.unwrap_or(self.leader);
        leader.is_some()
    }

    fn status(member: &Service) -> io::Result<String> {
        let mut stream = TcpStream::connect(("127.0.0.1", member.port()))?;
        stream.set_read_timeout(Some(LEASE))?;
        stream.write_all(F::STATUS_REQUEST.as_bytes())?;
        io::read_to_string(stream)
    }

    async fn crash(&mut self, member: usize, target: Target) {
        self.members[member].kill();
        sleep(target.duration / 2).await;
        self.members[member].restart();
    }

    async fn pause(&self, members: &[usize], target: Target) {
        let signal = |name| members.iter().for_each(|&member| self.members[member].signal(name));
        signal("STOP");
        sleep(target.duration).await;
        signal("CONT");
    }
}

async fn partition(peers: &[Peer], target: Target) {
    for peer in peers {
        peer.proxy.black_hole(Direction::ToServer);
        peer.proxy.black_hole(Direction::ToClient);
    }
    sleep(target.duration).await;
    peers.iter().for_each(|peer| peer.proxy.heal());
}
