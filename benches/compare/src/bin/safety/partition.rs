//! A Sentinel deployment that can be split: the primary and the holder on one side, and the replica,
//! the three Sentinels and the contender on the other.
//!
//! Every link between the sides passes through a proxy. The Sentinels announce the addresses of
//! their own side, so the holder's proxies translate those.

use std::time::Duration;

use support::proxy::Proxy;
use support::sentinel::{Group, Sentinel, start_primary};
use support::server::Server;
use support::time::eventually;

use crate::journal::Role;
use crate::library::{Endpoint, Library};

const DOWN_AFTER: Duration = Duration::from_secs(5);
const PRIMARY: usize = 0;
const REPLICA: usize = 1;

pub struct Partition {
    group: Group,
    majority_to_primary: Proxy,
    holder_to_replica: Proxy,
    holder_to_sentinels: Vec<Proxy>,
    /// Follows the Sentinels on behalf of a contender whose library cannot.
    load_balancer: Proxy,
}

impl Partition {
    pub async fn start() -> Self {
        let primary = start_primary();
        let majority_to_primary = Proxy::to(primary.port());
        let announced = majority_to_primary.port();
        let replica = Server::start_with(&["--replicaof", "127.0.0.1", &announced.to_string()]);
        let holder_to_replica = Proxy::to(replica.port());
        let group = Group::monitor(vec![primary, replica], announced).await;

        let millis = DOWN_AFTER.as_millis().to_string();
        for sentinel in &group.sentinels {
            let command = [
                "SENTINEL",
                "SET",
                "main",
                "down-after-milliseconds",
                &millis,
            ];
            sentinel.connection().ok(&command);
        }

        let ports = || group.sentinels.iter().map(Sentinel::port);
        let holder_to_sentinels: Vec<_> = ports().map(Proxy::to).collect();
        for proxy in &holder_to_sentinels {
            proxy.translate_port(announced, group.servers[PRIMARY].port());
            proxy.translate_port(group.servers[REPLICA].port(), holder_to_replica.port());
            for (port, route) in ports().zip(&holder_to_sentinels) {
                proxy.translate_port(port, route.port());
            }
        }
        Self {
            group,
            majority_to_primary,
            holder_to_replica,
            holder_to_sentinels,
            load_balancer: Proxy::to(announced),
        }
    }

    pub fn endpoint(&self, library: Library, role: Role) -> Endpoint {
        match role {
            Role::Holder if library.supports_sentinel() => Endpoint::Sentinels {
                ports: self.holder_to_sentinels.iter().map(Proxy::port).collect(),
            },
            Role::Contender if library.supports_sentinel() => Endpoint::Sentinels {
                ports: self.group.sentinels.iter().map(Sentinel::port).collect(),
            },
            Role::Holder => Endpoint::Server {
                url: self.group.servers[PRIMARY].url(),
            },
            Role::Contender => Endpoint::Server {
                url: self.load_balancer.url(),
            },
        }
    }

    /// Drops all traffic between the sides, and returns once the replica has been promoted.
    pub async fn split(&self) {
        self.majority_to_primary.go_silent();
        self.holder_to_replica.go_silent();
        self.holder_to_sentinels.iter().for_each(Proxy::go_silent);

        let port = self.group.servers[REPLICA].port();
        let names_replica = |sentinel: &Sentinel| {
            let address =
                sentinel.connection().ok(&["SENTINEL", "GET-MASTER-ADDR-BY-NAME", "main"]);
            address.strings().contains(&port.to_string())
        };
        eventually("the promotion", || {
            self.group.sentinels.iter().any(names_replica)
        })
        .await;
        self.load_balancer.redirect_after(0, port);
        self.load_balancer.disconnect();
    }
}
