//! A MariaDB or MySQL primary with a lossless semisynchronous replica. No fault may cost it a hold.

use std::net::SocketAddr;

use mysql_async::Row;
use support::mysql::{Admin, for_server};
use support::proxy::{Direction, Proxy};
use support::service::Service;
use support::time::with_timeout;
use tokio::time::sleep;

use super::Deployment;
use crate::network::Network;
use crate::schedule::Target;
use crate::{LEASE, MILLI, WORKERS};

struct MySql {
    primary: Service,
    replica: Service,
    replication: Proxy,
    /// Also acts as a virtual IP address, which a failover moves.
    network: Network,
}

#[derive(Clone, Copy, PartialEq, Debug)]
enum Fault {
    /// Replication stops before the handoff, and the replica is promoted after it. The victim
    /// stays connected to the old primary for a lease.
    SplitBrain,
    CrashPrimary,
    StallReplication,
}

impl Deployment for MySql {
    type Fault = Fault;

    const FAULTS: &[Fault] = &[
        Fault::SplitBrain,
        Fault::CrashPrimary,
        Fault::StallReplication,
    ];

    async fn start() -> Self {
        let primary = start_server().await;
        let replication = Proxy::to(primary.port());
        Self {
            replica: attach_replica(&primary, &replication).await,
            network: Network::to(&[primary.port()]),
            primary,
            replication,
        }
    }

    fn url(&self, worker: usize) -> String {
        self.primary.url_at(self.paths(worker)[0].port())
    }

    fn paths(&self, worker: usize) -> &[Proxy] {
        self.network.paths(worker)
    }

    fn before_handoff(&mut self, fault: Fault) {
        if fault != Fault::CrashPrimary {
            self.replication.black_hole(Direction::ToClient);
        }
    }

    async fn inject(&mut self, fault: Fault, target: Target) {
        match fault {
            Fault::SplitBrain => self.fail_over(target.victim).await,
            Fault::CrashPrimary => self.primary.restart(),
            Fault::StallReplication => {
                sleep(target.duration).await;
                self.replication.heal();
            }
        }
        wait_for_replication(Admin::connect(&self.primary).await).await;
    }
}

impl MySql {
    async fn fail_over(&mut self, victim: usize) {
        promote(Admin::connect(&self.replica).await).await;
        std::mem::swap(&mut self.primary, &mut self.replica);
        for worker in (0..WORKERS).filter(|&worker| worker != victim) {
            self.route_to_primary(worker);
        }
        sleep(LEASE).await;
        self.replica.kill();
        self.route_to_primary(victim);
        self.replication = Proxy::to(self.primary.port());
        self.replica = attach_replica(&self.primary, &self.replication).await;
    }

    fn route_to_primary(&self, worker: usize) {
        for path in self.paths(worker) {
            path.redirect_after(0, self.primary.port());
            path.disconnect();
        }
    }
}

/// Translates MySQL's replication terms for MariaDB.
pub fn dialect(mysql: &str) -> String {
    let mariadb = mysql
        .replace("replication source", "master")
        .replace("source", "master")
        .replace("replica", "slave");
    for_server(mariadb, mysql.to_owned())
}

/// Returns the manual's settings, for a configuration file.
pub fn semisynchronous_options() -> String {
    let plugins = for_server("", "plugin_load = semisync_source.so;semisync_replica.so");
    dialect(&format!(
        "{plugins}
        log_bin = binlog
        log_replica_updates
        binlog_format = ROW
        sync_binlog = 1
        rpl_semi_sync_source_enabled = ON
        rpl_semi_sync_source_wait_point = AFTER_SYNC
        rpl_semi_sync_source_timeout = 4294967295"
    ))
}

/// Starts a server that commits without a replica, until it gets one or restarts.
async fn start_server() -> Service {
    let mut server = Service::mysql();
    Admin::connect(&server)
        .await
        .write_configuration(&semisynchronous_options())
        .await;
    server.restart();
    execute(&server, "set global rpl_semi_sync_source_enabled = OFF").await;
    server
}

/// Returns the statements that turn a new server into a replica.
pub fn replicate_from(primary: SocketAddr) -> String {
    dialect(&format!(
        "set global read_only = ON, global rpl_semi_sync_replica_enabled = ON;
        change replication source to source_host = '{}', source_port = {},
            source_user = 'root', source_connect_retry = 1, source_ssl = 0 {};
        start replica",
        primary.ip(),
        primary.port(),
        for_server(", master_use_gtid = no", ", source_retry_count = 1000"),
    ))
}

/// The new replica replays the primary's whole binary log.
async fn attach_replica(primary: &Service, replication: &Proxy) -> Service {
    let replica = start_server().await;
    let sql = replicate_from(SocketAddr::from(([127, 0, 0, 1], replication.port())));
    Admin::connect(&replica).await.execute(&sql).await;
    execute(primary, "set global rpl_semi_sync_source_enabled = ON").await;
    wait_for_replication(Admin::connect(primary).await).await;
    replica
}

/// Waits until the replica of this primary acknowledges a write.
pub async fn wait_for_replication(mut admin: Admin) {
    let counter = dialect("rpl_semi_sync_source_yes_tx");
    with_timeout("semisynchronous replication", async {
        let acknowledged = admin.status(&counter).await;
        while admin.status(&counter).await == acknowledged {
            admin.execute("DROP TABLE IF EXISTS marker; CREATE TABLE marker (id INT)").await;
        }
    })
    .await;
}

/// An acknowledged write may only be in the relay log, so the replica must apply that first.
pub async fn promote(mut admin: Admin) {
    let column = for_server("Slave_SQL_Running_State", "Replica_SQL_Running_State");
    with_timeout("the relay log to be applied", async {
        loop {
            sleep(100 * MILLI).await;
            let status: Row = admin.get("SHOW REPLICA STATUS").await;
            // MariaDB reports NULL while the thread is between two stages.
            let Some(state) = status.get::<Option<String>, _>(column).expect(column) else {
                continue;
            };
            assert!(!state.is_empty(), "replication has failed: {status:?}");
            if state.contains("has read all relay log") {
                break;
            }
        }
    })
    .await;
    admin
        .execute("STOP REPLICA; RESET REPLICA ALL; SET GLOBAL read_only = OFF")
        .await;
}

async fn execute(server: &Service, sql: &str) {
    Admin::connect(server).await.execute(&dialect(sql)).await;
}

#[test]
#[ignore = "needs MariaDB"]
fn keeps_its_guarantees() {
    crate::supervisor::run::<MySql>("deployments::mysql::keeps_its_guarantees");
}
