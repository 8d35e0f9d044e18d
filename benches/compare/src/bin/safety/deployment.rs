//! The faults, and the servers that each of them needs.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use support::failover::{Failover, Route};
use support::server::Server;
use support::snapshot::Snapshot;
use tokio::time::{interval, sleep};

use crate::journal::Role;
use crate::library::{Endpoint, Library};
use crate::partition::Partition;

const DOWNTIME: Duration = Duration::from_secs(1);
/// How long an old primary keeps serving its connections after the name has moved.
const DRAIN: Duration = Duration::from_secs(10);

/// Another application's cache replaces the contents of this memory about every four seconds.
const MAX_MEMORY: &str = "16mb";
const CACHE_ENTRY_BYTES: usize = 40_000;
const CACHE_WRITE_INTERVAL: Duration = Duration::from_millis(10);

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Fault {
    /// The control, which no library may fail.
    None,
    EmptyRestart,
    OldSnapshot,
    Eviction,
    PlannedFailover,
    Partition,
}

impl Fault {
    pub const ALL: [Self; 6] = [
        Self::None,
        Self::EmptyRestart,
        Self::OldSnapshot,
        Self::Eviction,
        Self::PlannedFailover,
        Self::Partition,
    ];

    pub fn title(self) -> &'static str {
        match self {
            Self::None => "No fault",
            Self::EmptyRestart => "Empty restart",
            Self::OldSnapshot => "Old snapshot",
            Self::Eviction => "Full server, `volatile-lru`",
            Self::PlannedFailover => "Planned failover",
            Self::Partition => "Sentinel partition",
        }
    }
}

pub enum Deployment {
    Healthy(Server),
    Restarting(Server),
    Restoring {
        server: Server,
        snapshot: Option<Snapshot>,
    },
    Evicting(Server),
    BehindName(Failover),
    Sentinel(Partition),
}

impl Deployment {
    pub async fn start(fault: Fault) -> Self {
        match fault {
            Fault::None => Self::Healthy(Server::start()),
            Fault::EmptyRestart => Self::Restarting(Server::start()),
            Fault::OldSnapshot => Self::Restoring {
                server: Server::start(),
                snapshot: None,
            },
            Fault::Eviction => Self::Evicting(Server::start_with(&[
                "--maxmemory",
                MAX_MEMORY,
                "--maxmemory-policy",
                "volatile-lru",
            ])),
            Fault::PlannedFailover => Self::BehindName(Failover::start(Route::Proxy).await),
            Fault::Partition => Self::Sentinel(Partition::start().await),
        }
    }

    pub fn endpoint(&self, library: Library, role: Role) -> Endpoint {
        match self {
            Self::Healthy(server)
            | Self::Restarting(server)
            | Self::Restoring { server, .. }
            | Self::Evicting(server) => Endpoint::Server { url: server.url() },
            Self::BehindName(failover) => Endpoint::Server {
                url: failover.url(),
            },
            Self::Sentinel(partition) => partition.endpoint(library, role),
        }
    }

    /// Takes the snapshot, if the fault needs one.
    pub fn save(&mut self) {
        if let Self::Restoring { server, snapshot } = self {
            *snapshot = Some(Snapshot::take(server));
        }
    }

    /// Blocks in calls to the servers, so it needs a thread of its own.
    pub async fn inject_fault(&mut self, is_trial_over: &AtomicBool) {
        match self {
            Self::Healthy(_) => {}
            Self::Restarting(server) => {
                server.kill();
                sleep(DOWNTIME).await;
                server.restart();
            }
            Self::Restoring { server, snapshot } => {
                server.kill();
                sleep(DOWNTIME).await;
                snapshot.as_ref().expect("`save` precedes the fault").restart(server);
            }
            Self::Evicting(server) => fill_with_cache_entries(server, is_trial_over).await,
            Self::BehindName(failover) => {
                failover.promote().await;
                failover.move_name();
                sleep(DRAIN).await;
                failover.finish();
            }
            Self::Sentinel(partition) => partition.split().await,
        }
    }
}

async fn fill_with_cache_entries(server: &Server, is_trial_over: &AtomicBool) {
    let (mut connection, value) = (server.connection(), "x".repeat(CACHE_ENTRY_BYTES));
    let mut writes = interval(CACHE_WRITE_INTERVAL);
    while !is_trial_over.load(Ordering::Relaxed) {
        writes.tick().await;
        let key = format!("cache:{}", fastrand::u64(..));
        connection.ok(&["SET", &key, &value, "EX", "3600"]);
    }
    let stats = connection.ok(&["INFO", "stats"]).text();
    assert!(
        !stats.contains("evicted_keys:0"),
        "the server has evicted nothing"
    );
}
