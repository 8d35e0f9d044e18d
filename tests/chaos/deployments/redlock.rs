//! Three independent Redis servers without persistence, of which one fails at a time.

use support::proxy::Proxy;
use support::server::Server;
use tokio::time::sleep;

use super::{Deployment, pause};
use crate::network::hosts;
use crate::schedule::Target;
use crate::workload::Workload;
use crate::{LEASE, MILLI};

struct Redlock {
    servers: [Server; 3],
    /// Shared by the workers, because all clients must use the same host names.
    proxies: [Proxy; 3],
}

#[derive(Clone, Copy, Debug)]
enum Fault {
    Restart,
    Pause,
    FlushData,
}

impl Deployment for Redlock {
    type Fault = Fault;

    const FAULTS: &[Fault] = &[Fault::Restart, Fault::Pause, Fault::FlushData];

    const WORKLOAD: Workload = Workload {
        has_semaphores: false,
        has_slots: false,
        ..Workload::FULL
    };

    async fn start() -> Self {
        let servers = [(); 3].map(|()| Server::start());
        let proxies = servers.each_ref().map(|server| Proxy::to(server.port()));
        wait_until_voting().await;
        Self { servers, proxies }
    }

    fn url(&self, _: usize) -> String {
        format!("redlock://{}", hosts(&self.proxies))
    }

    /// A network fault separates one server from all workers.
    fn paths(&self, worker: usize) -> &[Proxy] {
        std::slice::from_ref(&self.proxies[worker % 3])
    }

    /// Unlike a restarted server, a flushed one votes again at once. It can form a second majority
    /// with a server that a recent grant has not reached yet.
    fn may_lose_data(fault: Fault) -> bool {
        matches!(fault, Fault::FlushData)
    }

    async fn inject(&mut self, fault: Fault, target: Target) {
        let server = &mut self.servers[target.member];
        match fault {
            Fault::Restart => {
                server.restart();
                wait_until_voting().await;
            }
            Fault::Pause => pause(server, target.duration).await,
            Fault::FlushData => drop(server.connection().ok(&["FLUSHALL"])),
        }
    }
}

/// A server votes after an uptime of one lease, which it reports in whole seconds.
async fn wait_until_voting() {
    sleep(LEASE + 1000 * MILLI).await;
}

#[test]
#[ignore = "needs Redis"]
fn keeps_its_guarantees() {
    crate::supervisor::run::<Redlock>("deployments::redlock::keeps_its_guarantees");
}
