//! A PostgreSQL primary with a synchronous standby. No fault may cost it a hold.

use support::proxy::{Direction, Proxy};
use support::service::Service;
use support::time::with_timeout;
use tokio::time::sleep;
use tokio_postgres::NoTls;

use super::Deployment;
use crate::network::Network;
use crate::schedule::Target;
use crate::{LEASE, MILLI, WORKERS};

struct Postgres {
    primary: Service,
    standby: Service,
    replication: Proxy,
    /// Also acts as a virtual IP address, which a failover moves.
    network: Network,
}

#[derive(Clone, Copy, PartialEq, Debug)]
enum Fault {
    /// Replication stops before the handoff, and the standby is promoted after it. The victim
    /// stays connected to the old primary for a lease.
    SplitBrain,
    CrashPrimary,
    CrashStandby,
    StallReplication,
}

impl Deployment for Postgres {
    type Fault = Fault;

    const FAULTS: &[Fault] = &[
        Fault::SplitBrain,
        Fault::CrashPrimary,
        Fault::CrashStandby,
        Fault::StallReplication,
    ];

    async fn start() -> Self {
        let primary = Service::postgres();
        execute(
            &primary,
            "ALTER SYSTEM SET wal_retrieve_retry_interval = '100ms'",
        )
        .await;
        let replication = Proxy::to(primary.port());
        Self {
            standby: attach_standby(&primary, &replication).await,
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
        if matches!(fault, Fault::SplitBrain | Fault::StallReplication) {
            self.replication.black_hole(Direction::ToClient);
        }
    }

    async fn inject(&mut self, fault: Fault, target: Target) {
        match fault {
            Fault::SplitBrain => self.fail_over(target.victim).await,
            Fault::CrashPrimary => self.primary.restart(),
            Fault::CrashStandby => self.standby.restart(),
            Fault::StallReplication => {
                sleep(target.duration).await;
                self.replication.heal();
            }
        }
    }
}

impl Postgres {
    async fn fail_over(&mut self, victim: usize) {
        execute(&self.standby, "SELECT pg_promote()").await;
        std::mem::swap(&mut self.primary, &mut self.standby);
        for worker in (0..WORKERS).filter(|&worker| worker != victim) {
            self.route_to_primary(worker);
        }
        sleep(LEASE).await;
        self.standby.kill();
        self.route_to_primary(victim);
        self.replication = Proxy::to(self.primary.port());
        self.standby = attach_standby(&self.primary, &self.replication).await;
    }

    fn route_to_primary(&self, worker: usize) {
        for path in self.paths(worker) {
            path.redirect_after(0, self.primary.port());
            path.disconnect();
        }
    }
}

/// The standby is cloned before replication becomes synchronous, so once promoted it commits alone.
async fn attach_standby(primary: &Service, replication: &Proxy) -> Service {
    let standby = Service::postgres_standby(replication.port());
    execute(primary, "ALTER SYSTEM SET synchronous_standby_names = '*'").await;
    execute(primary, "SELECT pg_reload_conf()").await;
    with_timeout("synchronous replication", async {
        let sql = "SELECT FROM pg_stat_replication WHERE sync_state = 'sync'";
        while execute(primary, sql).await == 0 {
            sleep(50 * MILLI).await;
        }
    })
    .await;
    standby
}

/// Runs one statement and returns the number of rows.
async fn execute(server: &Service, sql: &str) -> u64 {
    let (client, connection) = tokio_postgres::connect(&server.url(), NoTls)
        .await
        .expect("connect to PostgreSQL");
    tokio::spawn(connection);
    client.execute(sql, &[]).await.expect(sql)
}

#[test]
#[ignore = "needs PostgreSQL"]
fn keeps_its_guarantees() {
    crate::supervisor::run::<Postgres>("deployments::postgres::keeps_its_guarantees");
}

/// The same deployment with a known bug: a release commits asynchronously even if it hands the
/// lock off, so a failover can forget the new holder.
struct WithoutDurableHandoffs(Postgres);

impl Deployment for WithoutDurableHandoffs {
    type Fault = Fault;

    const FAULTS: &[Fault] = &[Fault::SplitBrain];

    async fn start() -> Self {
        let deployment = Postgres::start().await;
        lockwright::Client::connect(deployment.primary.url())
            .await
            .expect("install the schema");
        let sql = "CREATE OR REPLACE FUNCTION lockwright.require_durable_commit_v2()
            RETURNS void LANGUAGE plpgsql AS 'BEGIN END'";
        execute(&deployment.primary, sql).await;
        Self(deployment)
    }

    fn url(&self, worker: usize) -> String {
        self.0.url(worker)
    }

    fn before_handoff(&mut self, fault: Fault) {
        self.0.before_handoff(fault);
    }

    async fn inject(&mut self, fault: Fault, target: Target) {
        self.0.inject(fault, target).await;
    }
}

/// Whether one failover exposes the bug depends on timing, so this allows several runs.
#[test]
#[ignore = "long: run by scripts/nightly mutation"]
#[should_panic(expected = "Exclusion")]
fn checker_detects_handoffs_that_are_not_durable_nightly() {
    let runs = if support::worker::config().is_some() {
        1
    } else {
        10
    };
    for _ in 0..runs {
        crate::supervisor::run::<WithoutDurableHandoffs>(
            "deployments::postgres::checker_detects_handoffs_that_are_not_durable_nightly",
        );
    }
}
