//! `contended SOCKET BUILD WORKLOAD CYCLES` runs a number of cycles of one row of the comparison, on
//! the `current` or the `released` build.
//!
//! `scripts/tools/count-instructions` runs it under callgrind.

use std::future::ready;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use anyhow::{Result, bail};
use futures_util::future::try_join_all;
use tokio::task::JoinSet;

use crate::workload::{Locks, Mode, Workload, implement_locks};

#[path = "../../../workload/mod.rs"]
mod workload;

implement_locks!(released);

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<()> {
    let [_, socket, build, workload, cycles] = &std::env::args().collect::<Vec<_>>()[..] else {
        bail!("usage: contended SOCKET current|released with|fair|mixed|reenter CYCLES")
    };
    let (url, cycles) = (&format!("redis+unix://{socket}"), cycles.parse()?);
    let workload = serde_json::from_value(workload.as_str().into())?;
    match &**build {
        "current" => {
            run(
                async || Ok(lockwright::Client::connect(url).await?),
                workload,
                cycles,
            )
            .await
        }
        "released" => {
            run(
                async || Ok(released::Client::connect(url).await?),
                workload,
                cycles,
            )
            .await
        }
        _ => bail!("unknown build {build:?} (use current or released)"),
    }
}

async fn run<L: Locks>(
    connect: impl AsyncFn() -> Result<L>,
    workload: Workload,
    cycles: usize,
) -> Result<()> {
    let (clients, tasks) = match workload {
        Workload::Reenter => return reenter(connect().await?, cycles).await,
        Workload::With => (4, 128),
        Workload::Fair => (16, 16),
        Workload::Mixed => (4, 64),
        _ => bail!("this workload is not counted (use with, fair, mixed or reenter)"),
    };
    let clients = try_join_all((0..clients).map(|_| connect())).await?;
    // One count for all tasks keeps the lock contended to the end.
    let started = Arc::new(AtomicUsize::new(0));
    let mut running = JoinSet::new();
    for client in clients.iter().cycle().take(tasks) {
        let (client, started) = (client.clone(), started.clone());
        running.spawn(async move {
            while started.fetch_add(1, Relaxed) < cycles {
                cycle(&client, workload).await?;
            }
            anyhow::Ok(())
        });
    }
    running.join_all().await.into_iter().collect()
}

async fn reenter(client: impl Locks, cycles: usize) -> Result<()> {
    let repeat = async {
        for _ in 0..cycles {
            client.with("outer", ready(Ok(()))).await?;
        }
        Ok(())
    };
    client.with("outer", repeat).await
}

async fn cycle(client: &impl Locks, workload: Workload) -> Result<()> {
    let held = match workload {
        Workload::With => return client.with("hot", ready(Ok(()))).await,
        Workload::Fair => client.lock("fair", Mode::Fair).await?,
        _ => {
            let mode = if fastrand::u8(..20) == 0 {
                Mode::Write
            } else {
                Mode::Read
            };
            client.lock(&format!("mixed-{}", fastrand::u32(..1000)), mode).await?
        }
    };
    client.unlock(held).await
}
