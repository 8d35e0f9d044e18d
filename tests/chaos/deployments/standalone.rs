//! One Redis server without persistence.

use support::proxy::Proxy;
use support::server::Server;

use super::{Deployment, disconnect_clients, pause};
use crate::network::{Network, hosts};
use crate::schedule::Target;

struct Standalone {
    server: Server,
    network: Network,
}

#[derive(Clone, Copy, Debug)]
enum Fault {
    Restart,
    Pause,
    FlushData,
    FlushScripts,
    DisconnectClients,
}

impl Deployment for Standalone {
    type Fault = Fault;

    const FAULTS: &[Fault] = &[
        Fault::Restart,
        Fault::Pause,
        Fault::FlushData,
        Fault::FlushScripts,
        Fault::DisconnectClients,
    ];

    async fn start() -> Self {
        let server = Server::start();
        let network = Network::to(&[server.port()]);
        Self { server, network }
    }

    fn url(&self, worker: usize) -> String {
        format!("redis://{}", hosts(self.paths(worker)))
    }

    fn paths(&self, worker: usize) -> &[Proxy] {
        self.network.paths(worker)
    }

    async fn inject(&mut self, fault: Fault, target: Target) {
        match fault {
            Fault::Restart => self.server.restart(),
            Fault::Pause => pause(&self.server, target.duration).await,
            Fault::FlushData => drop(self.server.connection().ok(&["FLUSHALL"])),
            Fault::FlushScripts => drop(self.server.connection().ok(&["SCRIPT", "FLUSH"])),
            Fault::DisconnectClients => disconnect_clients(&self.server),
        }
    }
}

#[test]
#[ignore = "needs Redis"]
fn keeps_its_guarantees() {
    crate::supervisor::run::<Standalone>("deployments::standalone::keeps_its_guarantees");
}
