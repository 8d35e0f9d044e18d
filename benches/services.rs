//! Throughput of the other backends, each against its established lock implementation.
//!
//! ```sh
//! cargo bench --all-features --bench services              # all, on temporary servers
//! cargo bench --all-features --bench services -- postgres
//! ```
//!
//! lockwright and the baseline take turns on one server, so drift affects both alike. Each result is
//! a median over those rounds. The SQL servers flush each commit to a disk, in `/var/tmp`. The others
//! keep their data in memory.
//!
//! The etcd baseline needs Go. The Curator and Redisson baselines need Java and Maven.

use std::time::{Duration, Instant};

use baselines::Baseline;
use futures_util::future::{join_all, try_join_all};
use lockwright::Client;
use support::service::Service;
use workload::{Form, Locks, Round, Workload};

mod baselines;
mod workload;

const ROUND: Duration = Duration::from_secs(1);

/// A JVM is warm after this many consecutive rounds without a significant new best rate.
const STABLE_ROUNDS: usize = 5;
const SIGNIFICANT_GAIN: f64 = 1.05;
const MAX_WARM_UP: Duration = Duration::from_secs(36);

#[derive(Clone, Copy)]
struct Row {
    title: &'static str,
    workload: Workload,
    clients: usize,
    /// Per client.
    tasks: usize,
    rounds: usize,
}

/// Measured only on etcd, where a name's earlier acquisitions slow it down until a compaction.
const NEW_NAMES: Row = Row {
    title: "uncontended, new names",
    workload: Workload::Fresh,
    ..ROWS[0]
};

const ROWS: [Row; 3] = [
    Row {
        title: "uncontended",
        workload: Workload::Hot,
        clients: 1,
        tasks: 1,
        rounds: 9,
    },
    Row {
        title: "contended, 2 clients",
        workload: Workload::Hot,
        clients: 2,
        tasks: 1,
        rounds: 3,
    },
    Row {
        title: "contended, 4 clients x 32 tasks",
        workload: Workload::Hot,
        clients: 4,
        tasks: 32,
        rounds: 3,
    },
];

impl Row {
    /// Returns the cycles per second of one round.
    async fn measure(self, clients: &[impl Locks]) -> Result<f64> {
        let round = Round {
            workload: self.workload,
            form: Form::Guard,
            tasks: self.clients * self.tasks,
            name: &match self.workload {
                Workload::Fresh => fastrand::u32(..).to_string(),
                _ => "0".to_owned(),
            },
            length: ROUND,
        };
        Ok(round.run(clients).await?.result)
    }
}

type Result<T = ()> = anyhow::Result<T>;

#[tokio::main]
async fn main() -> Result {
    let filter = std::env::args().skip(1).find(|arg| !arg.starts_with('-')).unwrap_or_default();
    println!(
        "{:44}{:>11}{:>10}{:>8}  range",
        "acquisitions per second", "lockwright", "baseline", "ratio"
    );
    for name in ["postgres", "mysql", "etcd", "zookeeper", "redisson"] {
        if !name.contains(&filter) {
            continue;
        }
        let (server, baseline) = match name {
            "postgres" => (Service::durable_postgres(), Baseline::AdvisoryLocks),
            "mysql" => (Service::durable_mysql(), Baseline::GetLock),
            "etcd" => (Service::etcd(), Baseline::go_mutex()?),
            "zookeeper" => (Service::zookeeper(), Baseline::curator()),
            _ => (Service::redisson(), Baseline::redisson()?),
        };
        let mut comparison = Comparison {
            name,
            server,
            baseline,
        };
        if comparison.baseline.uses_jvm() {
            comparison.warm_up().await?;
        }
        if name == "etcd" {
            comparison.report(NEW_NAMES).await?;
        }
        for row in ROWS {
            comparison.report(row).await?;
        }
    }
    Ok(())
}

struct Comparison {
    name: &'static str,
    server: Service,
    baseline: Baseline,
}

/// Acquisitions per second in one round.
#[derive(Default)]
struct Rates {
    lockwright: f64,
    baseline: f64,
}

impl Comparison {
    /// Runs both sides, because they exercise different code in a ZooKeeper server.
    async fn warm_up(&mut self) -> Result {
        let started = Instant::now();
        let [uncontended, contended, _] = ROWS;
        self.round(contended).await?;
        let mut best = Rates::default();
        let mut stable_rounds = 0;
        while stable_rounds < STABLE_ROUNDS && started.elapsed() < MAX_WARM_UP {
            let rates = self.round(uncontended).await?;
            if rates.lockwright > best.lockwright * SIGNIFICANT_GAIN
                || rates.baseline > best.baseline * SIGNIFICANT_GAIN
            {
                best.lockwright = best.lockwright.max(rates.lockwright);
                best.baseline = best.baseline.max(rates.baseline);
                stable_rounds = 0;
            } else {
                stable_rounds += 1;
            }
        }
        let state = if stable_rounds == STABLE_ROUNDS {
            "stable"
        } else {
            "NOT yet stable"
        };
        println!(
            "{}: {state} after a warm-up of {:.0?}",
            self.name,
            started.elapsed()
        );
        Ok(())
    }

    async fn report(&mut self, row: Row) -> Result {
        let mut rounds = Vec::new();
        for _ in 0..row.rounds {
            rounds.push(self.round(row).await?);
        }
        let sorted = |value: fn(&Rates) -> f64| {
            let mut values: Vec<_> = rounds.iter().map(value).collect();
            values.sort_by(f64::total_cmp);
            values
        };
        let ratios = sorted(|rates| rates.lockwright / rates.baseline);
        let median = rounds.len() / 2;
        println!(
            "{:44}{:>11.0}{:>10.0}{:>8.2}  {:.2} to {:.2}",
            format!("{}: {}", self.name, row.title),
            sorted(|rates| rates.lockwright)[median],
            sorted(|rates| rates.baseline)[median],
            ratios[median],
            ratios[0],
            ratios[rounds.len() - 1],
        );
        Ok(())
    }

    async fn round(&mut self, row: Row) -> Result<Rates> {
        let connect = async |_| Client::connect(self.server.url()).await;
        let clients = try_join_all((0..row.clients).map(connect)).await?;
        let lockwright = row.measure(&clients).await?;
        join_all(clients.iter().map(Client::close)).await;
        drop(clients);
        let baseline = self.baseline.measure(&self.server, row).await?;
        Ok(Rates {
            lockwright,
            baseline,
        })
    }
}
