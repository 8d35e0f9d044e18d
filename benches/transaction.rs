//! `Lock::transaction` beside the same write by hand, and beside `pg_advisory_xact_lock`.
//!
//! ```sh
//! cargo bench --features sqlx-postgres-0_8 --bench transaction
//! ```
//!
//! The three forms take turns on one server, so drift affects them alike. Each ratio is a median over
//! those rounds. PostgreSQL does not flush, because a disk would hide the differences. Its CPU time is
//! read from `/proc`, so this needs Linux.

extern crate sqlx_0_8 as sqlx;

use std::fs;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use futures_util::future::try_join_all;
use lockwright::{Client, Held};
use sqlx::postgres::{PgConnectOptions, PgPoolOptions};
use sqlx::{Executor, PgConnection, PgPool, query, query_scalar};
use support::server::Server;
use support::service::Service;
use tokio::time::timeout;

const ROUNDS: usize = 15;
const ROUND: Duration = Duration::from_millis(300);

const SCHEMA: &str = "
    CREATE TABLE lockwright_fence (name TEXT PRIMARY KEY, token BIGINT NOT NULL);
    CREATE TABLE fence (LIKE lockwright_fence INCLUDING ALL);
    CREATE TABLE account (id INT PRIMARY KEY, balance BIGINT NOT NULL);
    INSERT INTO account VALUES (1, 0)";
const UPDATE: &str = "UPDATE account SET balance = balance + 1 WHERE id = $1";
const FENCE: &str = "INSERT INTO fence (name, token) VALUES ($1, $2)
    ON CONFLICT (name) DO UPDATE SET token = $2 WHERE fence.token <= $2";
const ADVISORY_LOCKS: &str = "SELECT pg_advisory_xact_lock(hashtext(name)) FROM unnest($1) name";

#[derive(Clone, Copy)]
enum Form {
    Transaction,
    /// The manual's five rules.
    ByHand,
    AdvisoryLock,
}

#[derive(Clone, Copy)]
struct Row {
    title: &'static str,
    names: usize,
    /// Each has one task. They all write under the same names.
    clients: usize,
    is_prepared: bool,
}

const ONE_NAME: Row = Row {
    title: "One name",
    names: 1,
    clients: 1,
    is_prepared: true,
};

const ROWS: [Row; 4] = [
    ONE_NAME,
    Row {
        title: "Ten names",
        names: 10,
        ..ONE_NAME
    },
    Row {
        title: "One name, 4 clients",
        clients: 4,
        ..ONE_NAME
    },
    Row {
        title: "One name, no prepared statements",
        is_prepared: false,
        ..ONE_NAME
    },
];

#[derive(Clone)]
struct Host {
    client: Client,
    pool: PgPool,
    row: Row,
}

/// What one write takes, in seconds.
struct Cost {
    time: f64,
    database_cpu: f64,
}

impl Host {
    async fn connect(redis: &Server, postgres: &Service, row: Row) -> Result<Self> {
        // By hand, the timeouts are settings of the connection. They are above those that
        // `transaction` sets, so that it does not skip that step.
        let timeouts = [
            ("statement_timeout", "6s"),
            ("idle_in_transaction_session_timeout", "12s"),
        ];
        let options = postgres.url().parse::<PgConnectOptions>()?.options(timeouts);
        Ok(Self {
            client: Client::connect(redis.url()).await?,
            pool: PgPoolOptions::new().max_connections(1).connect_with(options).await?,
            row,
        })
    }

    async fn write(&self, form: Form) -> Result<()> {
        let names = Vec::from_iter((0..self.row.names).map(|it| format!("account:{it}")));
        let lock = self.client.lock_all(&names);
        match form {
            Form::Transaction => {
                lock.transaction(&self.pool, async |tx| self.update(tx).await).await
            }
            Form::ByHand => {
                let host = self.clone();
                let limited = async move |held| {
                    timeout(Duration::from_secs(8), host.write_by_hand(held, names)).await?
                };
                lock.call_to_completion(limited).await
            }
            Form::AdvisoryLock => {
                let mut tx = self.pool.begin().await?;
                let locks = query(ADVISORY_LOCKS).bind(names).persistent(self.row.is_prepared);
                locks.execute(&mut *tx).await?;
                self.update(&mut tx).await?;
                Ok(tx.commit().await?)
            }
        }
    }

    async fn write_by_hand(&self, held: Held, names: Vec<String>) -> Result<()> {
        let pool = self.pool.clone();
        let mut tx = tokio::spawn(async move { pool.begin().await }).await??;
        for name in &names {
            let fence = query(FENCE).bind(name).bind(held.token_of(name));
            let fenced = fence.persistent(self.row.is_prepared).execute(&mut *tx).await?;
            ensure!(fenced.rows_affected() == 1, "a later holder has written");
        }
        self.update(&mut tx).await?;
        Ok(tx.commit().await?)
    }

    async fn update(&self, tx: &mut PgConnection) -> Result<()> {
        query(UPDATE).bind(1).persistent(self.row.is_prepared).execute(tx).await?;
        Ok(())
    }
}

fn cpu_seconds(pids: &[i32]) -> Result<f64> {
    let of_process = |pid: &i32| {
        let statistics = fs::read_to_string(format!("/proc/{pid}/schedstat"))?;
        Ok(statistics.split(' ').next().context("no CPU time")?.parse::<f64>()? / 1e9)
    };
    pids.iter().map(of_process).sum()
}

async fn measure(hosts: &[Host], pids: &[i32], form: Form) -> Result<Cost> {
    let (started, cpu_before) = (Instant::now(), cpu_seconds(pids)?);
    let counts = hosts.iter().map(async |host| {
        let mut count = 0.0;
        while started.elapsed() < ROUND {
            host.write(form).await?;
            count += 1.0;
        }
        anyhow::Ok(count)
    });
    let writes: f64 = try_join_all(counts).await?.into_iter().sum();
    Ok(Cost {
        time: started.elapsed().as_secs_f64() / writes,
        database_cpu: (cpu_seconds(pids)? - cpu_before) / writes,
    })
}

async fn report(redis: &Server, postgres: &Service, row: Row) -> Result<()> {
    let hosts = try_join_all((0..row.clients).map(|_| Host::connect(redis, postgres, row))).await?;
    let pid = |host: &Host| {
        let pool = host.pool.clone();
        async move { query_scalar("SELECT pg_backend_pid()").persistent(false).fetch_one(&pool).await }
    };
    let pids: Vec<i32> = try_join_all(hosts.iter().map(pid)).await?;
    let mut rounds = Vec::new();
    for _ in 0..=ROUNDS {
        rounds.push([
            measure(&hosts, &pids, Form::Transaction).await?,
            measure(&hosts, &pids, Form::ByHand).await?,
            measure(&hosts, &pids, Form::AdvisoryLock).await?,
        ]);
    }
    let median = |figure: fn(&[Cost; 3]) -> f64| {
        // The first round is the warm-up.
        let mut figures = Vec::from_iter(rounds[1..].iter().map(figure));
        figures.sort_by(f64::total_cmp);
        figures[ROUNDS / 2]
    };
    println!(
        "| {} | {:.0} | {:.2}x | {:.2}x | {:.0} | {:.2}x | {:.2}x |",
        row.title,
        median(|[own, ..]| 1.0 / own.time),
        median(|[own, by_hand, _]| by_hand.time / own.time),
        median(|[own, _, advisory]| advisory.time / own.time),
        median(|[own, ..]| own.database_cpu * 1e6),
        median(|[own, by_hand, _]| own.database_cpu / by_hand.database_cpu),
        median(|[own, _, advisory]| own.database_cpu / advisory.database_cpu),
    );
    Ok(())
}

#[tokio::main]
async fn main() -> Result<()> {
    let (redis, postgres) = (Server::start(), Service::postgres());
    PgPool::connect(&postgres.url()).await?.execute(SCHEMA).await?;
    println!(
        "| | Writes a second | vs by hand | vs advisory lock | Database CPU in µs | vs by hand | vs advisory lock |"
    );
    for row in ROWS {
        report(&redis, &postgres, row).await?;
    }
    Ok(())
}
