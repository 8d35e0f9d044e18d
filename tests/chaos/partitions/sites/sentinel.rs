//! A Redis primary, its replicas and three Sentinels. A server is cut off together with one Sentinel.

use fastrand::Rng;

use super::redis::{self, PORT, SENTINEL_PORT, call, has_replicas, is_primary};
use super::{Promise, Site, Timeline};
use crate::partitions::host::{Host, Process, host_list, wait_until};
use crate::partitions::plan::Sides;

const SERVERS: [Host; 3] = [Host::server(0), Host::server(1), Host::server(2)];
const SENTINELS: [Host; 3] = [Host::server(3), Host::server(4), Host::server(5)];

/// A row of the manual's table.
#[derive(Clone, Copy, PartialEq)]
pub enum Protection {
    /// `replicas=1` with one replica.
    EveryReplica,
    /// `replicas=1` with two replicas.
    SomeReplicas,
    /// No option, with two replicas.
    Default,
    /// The same for a user who may not run `INFO`, and so cannot see them.
    None,
}

pub struct Sentinel {
    protection: Protection,
    servers: &'static [Host],
    _processes: Vec<Process>,
}

impl Sentinel {
    pub async fn start(protection: Protection) -> Self {
        let servers = match protection {
            Protection::EveryReplica => &SERVERS[..2],
            _ => &SERVERS[..],
        };
        let primary = format!("{} {PORT}", SERVERS[0].address());
        let mut processes = Vec::new();
        for &host in servers {
            let mut settings = "user blind on >blind ~* &* +@all -info".to_owned();
            if host != SERVERS[0] {
                settings += &format!("\nreplicaof {primary}");
            }
            processes.push(redis::start_server(host, &settings).await);
        }
        wait_until("the replicas", async || {
            has_replicas(SERVERS[0], servers.len() - 1)
        })
        .await;
        let settings = format!(
            "sentinel monitor main {primary} 2\nsentinel down-after-milliseconds main 3000\n\
             sentinel failover-timeout main 4000\nsentinel parallel-syncs main 2"
        );
        for host in SENTINELS {
            processes.push(redis::start_sentinel(host, &settings).await);
            // A busy machine must not cause 30 s of TILT mode. Redis 6 lacks this command.
            call(host, SENTINEL_PORT, "SENTINEL DEBUG TILT-TRIGGER 600000");
        }
        let site = Self {
            protection,
            servers,
            _processes: processes,
        };
        wait_until("Sentinel discovery", async || site.is_settled()).await;
        site
    }

    /// Returns the primary if every Sentinel reports it, and finds it healthy.
    fn agreed_primary(&self) -> Option<Host> {
        let report = |sentinel| {
            let fields = call(sentinel, SENTINEL_PORT, "SENTINEL MASTER main").strings();
            let field = |name| fields.iter().skip_while(|it| *it != name).nth(1).expect(name);
            let is_healthy = field("flags") == "master"
                && field("num-other-sentinels") == "2"
                && *field("num-slaves") == (self.servers.len() - 1).to_string();
            let mut servers = self.servers.iter().copied();
            servers.find(|host| is_healthy && host.address().to_string() == *field("ip"))
        };
        let [first, second, third] = SENTINELS.map(report);
        first.filter(|_| first == second && first == third)
    }

    fn is_settled(&self) -> bool {
        self.agreed_primary()
            .is_some_and(|primary| has_replicas(primary, self.servers.len() - 1))
    }
}

impl Site for Sentinel {
    fn url(&self) -> String {
        let (user, option) = match self.protection {
            Protection::EveryReplica | Protection::SomeReplicas => ("", "?replicas=1"),
            Protection::Default => ("", ""),
            Protection::None => ("blind:blind@", ""),
        };
        let sentinels = host_list(&SENTINELS, SENTINEL_PORT);
        format!("redis-sentinel://{user}{sentinels}/main{option}")
    }

    fn primary(&self) -> Host {
        self.servers.iter().copied().find(|host| is_primary(*host)).expect("a primary")
    }

    fn sides(&self, rng: &mut Rng) -> Sides {
        let primary = self.primary();
        let mut near = vec![primary, SENTINELS[rng.usize(..SENTINELS.len())]];
        if self.protection == Protection::SomeReplicas && rng.u8(..3) == 0 {
            near.extend(self.servers.iter().find(|host| **host != primary));
        }
        Sides::isolating(near, &[self.servers, &SENTINELS].concat())
    }

    async fn fail_over(&mut self, sides: &Sides) {
        let is_promoted = |host: &Host| self.servers.contains(host) && is_primary(*host);
        wait_until("the failover", async || sides.far.iter().any(is_promoted)).await;
    }

    /// Demotes the old primary once all Sentinels agree. They would wait for another ten seconds.
    async fn repair(&mut self, _: &Sides) {
        wait_until("the old primary to rejoin", async || {
            if let Some(primary) = self.agreed_primary().filter(|host| is_primary(*host)) {
                for &host in self.servers.iter().filter(|host| **host != primary) {
                    redis::ok(host, &format!("REPLICAOF {} {PORT}", primary.address()));
                }
            }
            self.is_settled()
        })
        .await;
    }

    fn promise(&self, sides: &Sides, timeline: &Timeline) -> Promise {
        let servers = |side: &[Host]| side.iter().filter(|it| self.servers.contains(it)).count();
        Promise {
            // With `replicas`, the new primary needs a replica too.
            serves_far_side: servers(&sides.far) > 1,
            window: timeline.split_brain().filter(|_| self.protection == Protection::None),
            lost_records: match self.protection {
                Protection::EveryReplica => None,
                Protection::SomeReplicas if servers(&sides.near) == 1 => None,
                _ => timeline.lost_records(),
            },
        }
    }
}
