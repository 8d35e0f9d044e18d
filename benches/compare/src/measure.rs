//! The runner for the Rust libraries. `go/main.go` and `java/Compare.java` do the same.

use std::time::Duration;

use anyhow::bail;
use futures_util::future::{join_all, try_join_all};
use redis::cluster::ClusterClient;

use crate::Result;
use crate::arrivals::Schedule;
use crate::locks::{Distkit, Redissun, Rslock, SetNx};
use crate::runner::CLUSTER_PREFIX;
use crate::workload::{Form, Locks, Measurement, Round, Workload};

struct Job<'a> {
    round: Round<'a>,
    schedule: Schedule,
}

impl Job<'_> {
    async fn run<L: Locks>(&self, clients: &[L]) -> Result<Measurement> {
        match self.round.workload {
            Workload::Arrivals => self.schedule.run(self.round, clients).await,
            _ => self.round.run(clients).await,
        }
    }
}

#[tokio::main]
pub async fn serve() -> Result {
    for line in std::io::stdin().lines() {
        let line = line?;
        let fields: Vec<_> = line.splitn(7, ' ').collect();
        let [
            library,
            port,
            clients,
            tasks,
            millis,
            name,
            ref schedule @ ..,
        ] = fields[..]
        else {
            bail!("invalid request {line:?}")
        };
        let (library, form) = match library.split_once('/') {
            Some((library, form)) => (library, serde_json::from_value(form.into())?),
            None => (library, Form::Guard),
        };
        let round = Round {
            form,
            workload: serde_json::from_value(name.split('-').next().into())?,
            tasks: tasks.parse()?,
            name,
            length: Duration::from_millis(millis.parse()?),
        };
        let schedule = schedule.concat().parse()?;
        let Measurement {
            result,
            p50_wait_micros,
            p99_wait_micros,
            fairness,
        } = measure(library, port, clients.parse()?, Job { round, schedule }).await?;
        println!("{result} {p50_wait_micros} {p99_wait_micros} {fairness}");
    }
    Ok(())
}

async fn measure(library: &str, port: &str, count: usize, job: Job<'_>) -> Result<Measurement> {
    let cluster_port = port.strip_prefix(CLUSTER_PREFIX);
    let url = &format!("redis://127.0.0.1:{}", cluster_port.unwrap_or(port));
    let our_url = &match cluster_port {
        Some(_) => url.replace("redis://", "redis-cluster://"),
        None => url.clone(),
    };
    let open = || redis::Client::open(&**url);
    let pause = Duration::from_millis(if library == "eager-set-nx" { 5 } else { 50 });
    match library {
        "lockwright" => {
            let clients = connect(count, async || {
                Ok(lockwright::Client::connect(our_url).await?)
            })
            .await?;
            let measured = job.run(&clients).await;
            join_all(clients.iter().map(lockwright::Client::close)).await;
            measured
        }
        "released" => {
            let clients = connect(
                count,
                async || Ok(released::Client::connect(our_url).await?),
            )
            .await?;
            let measured = job.run(&clients).await;
            join_all(clients.iter().map(released::Client::close)).await;
            measured
        }
        "distkit" => {
            let client = async || Ok(Distkit(open()?.get_connection_manager().await?));
            job.run(&connect(count, client).await?).await
        }
        "redissun" => {
            let builder = redissun::Client::builder().url(our_url);
            let client = async || Ok(Redissun(builder.clone().build().await?));
            job.run(&connect(count, client).await?).await
        }
        "rslock" => {
            let client = async || Ok(Rslock(rslock::LockManager::new(vec![&**url])));
            job.run(&connect(count, client).await?).await
        }
        _ if cluster_port.is_some() => {
            let cluster = ClusterClient::new([&**url])?;
            let client = async || {
                let connection = cluster.get_async_connection().await?;
                Ok(SetNx { connection, pause })
            };
            job.run(&connect(count, client).await?).await
        }
        _ => {
            let client = async || {
                let connection = open()?.get_multiplexed_async_connection().await?;
                Ok(SetNx { connection, pause })
            };
            job.run(&connect(count, client).await?).await
        }
    }
}

async fn connect<T>(count: usize, client: impl AsyncFn() -> Result<T>) -> Result<Vec<T>> {
    try_join_all((0..count).map(|_| client())).await
}
