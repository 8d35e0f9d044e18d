//! The runner for the Rust libraries. `go/main.go` and `java/Compare.java` do the same.

use std::time::Duration;

use anyhow::bail;
use futures_util::future::{join_all, try_join_all};
use redis::cluster::ClusterClient;

use crate::Result;
use crate::locks::{Distkit, Rslock, SetNx};
use crate::runner::CLUSTER_PREFIX;
use crate::workload::{Form, Measurement, Round};

#[tokio::main]
pub async fn serve() -> Result {
    for line in std::io::stdin().lines() {
        let line = line?;
        let [library, port, clients, tasks, millis, name] = line.split(' ').collect::<Vec<_>>()[..]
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
        let Measurement {
            result,
            p50_wait_micros,
            p99_wait_micros,
            fairness,
        } = measure(library, port, clients.parse()?, round).await?;
        println!("{result} {p50_wait_micros} {p99_wait_micros} {fairness}");
    }
    Ok(())
}

async fn measure(library: &str, port: &str, count: usize, round: Round<'_>) -> Result<Measurement> {
    let cluster_port = port.strip_prefix(CLUSTER_PREFIX);
    let url = &format!("redis://127.0.0.1:{}", cluster_port.unwrap_or(port));
    let our_url = &match cluster_port {
        Some(_) => url.replace("redis://", "redis-cluster://"),
        None => url.clone(),
    };
    let open = || redis::Client::open(&**url);
    match library {
        "lockwright" => {
            let clients = connect(count, async || {
                Ok(lockwright::Client::connect(our_url).await?)
            })
            .await?;
            let measured = round.run(&clients).await;
            join_all(clients.iter().map(lockwright::Client::close)).await;
            measured
        }
        "released" => {
            let clients = connect(
                count,
                async || Ok(released::Client::connect(our_url).await?),
            )
            .await?;
            let measured = round.run(&clients).await;
            join_all(clients.iter().map(released::Client::close)).await;
            measured
        }
        "distkit" => {
            let client = async || Ok(Distkit(open()?.get_connection_manager().await?));
            round.run(&connect(count, client).await?).await
        }
        "rslock" => {
            let client = async || Ok(Rslock(rslock::LockManager::new(vec![&**url])));
            round.run(&connect(count, client).await?).await
        }
        _ if cluster_port.is_some() => {
            let cluster = ClusterClient::new([&**url])?;
            let client = async || Ok(SetNx(cluster.get_async_connection().await?));
            round.run(&connect(count, client).await?).await
        }
        _ => {
            let client = async || Ok(SetNx(open()?.get_multiplexed_async_connection().await?));
            round.run(&connect(count, client).await?).await
        }
    }
}

async fn connect<T>(count: usize, client: impl AsyncFn() -> Result<T>) -> Result<Vec<T>> {
    try_join_all((0..count).map(|_| client())).await
}
