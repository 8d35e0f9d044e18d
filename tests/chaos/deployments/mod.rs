//! Each backend's servers, the faults that they suffer, and what the backend promises under them.
//!
//! To add a backend, implement [`Deployment`] in a new file with a test that calls
//! `supervisor::run`. [`standalone`] is the simplest example. A backend must keep every guarantee
//! under every fault, unless [`Deployment::may_lose_data`] says otherwise.

mod cluster;
#[cfg(any(feature = "etcd", feature = "zookeeper"))]
mod consensus;
#[cfg(feature = "etcd")]
mod etcd;
#[cfg(feature = "mysql")]
pub mod mysql;
#[cfg(feature = "postgres")]
mod postgres;
mod redisson;
mod redisson_cluster;
mod redlock;
mod sentinel;
mod standalone;
#[cfg(feature = "zookeeper")]
mod zookeeper;

use std::fmt::Debug;
use std::time::Duration;

use support::proxy::Proxy;
use support::server::Server;

use crate::schedule::Target;
use crate::workload::Workload;

pub trait Deployment {
    type Fault: Copy + Debug + 'static;

    /// The server faults. Every run includes the first one.
    const FAULTS: &[Self::Fault];

    const WORKLOAD: Workload = Workload::FULL;

    async fn start() -> Self;

    fn url(&self, worker: usize) -> String;

    /// Returns the proxies that a network fault aimed at `worker` applies to. There are none if
    /// clients discover the servers' addresses.
    fn paths(&self, _worker: usize) -> &[Proxy] {
        &[]
    }

    /// Returns whether the backend's documentation allows it to forget holds in this fault.
    fn may_lose_data(_fault: Self::Fault) -> bool {
        false
    }

    /// Starts the part of a fault that precedes the handoff, such as stalling replication.
    fn before_handoff(&mut self, _fault: Self::Fault) {}

    /// Injects a fault, and returns when the deployment can tolerate the next one.
    async fn inject(&mut self, fault: Self::Fault, target: Target);
}

async fn pause(server: &Server, duration: Duration) {
    server.signal("STOP");
    tokio::time::sleep(duration).await;
    server.signal("CONT");
}

/// Closes the connections of a Redis server's lockwright clients.
fn disconnect_clients(server: &Server) {
    server.connection().ok(&["CLIENT", "KILL", "TYPE", "pubsub"]);
}

/// Cuts a Redis primary off from its replicas until it restarts.
fn stop_replication(primary: &Server) {
    let mut connection = primary.connection();
    connection.ok(&["ACL", "SETUSER", "default", "-psync", "-sync"]);
    connection.ok(&["CLIENT", "KILL", "TYPE", "replica"]);
}
