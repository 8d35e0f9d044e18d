//! `cycles SOCKET BUILD FORM CLIENT TASKS CYCLES` runs uncontended cycles, each on a new name, on the
//! `current` or the `released` build.
//!
//! `scripts/tools/count-instructions` runs it under callgrind.

use std::future::ready;

use anyhow::{Result, bail};
use tokio::task::JoinSet;

use crate::workload::{Form, Locks, Mode, implement_locks};

#[path = "../../../workload/mod.rs"]
mod workload;

implement_locks!(released);

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<()> {
    let [_, socket, build, form, name, tasks, cycles] = &std::env::args().collect::<Vec<_>>()[..]
    else {
        bail!("usage: cycles SOCKET current|released guard|call|write CLIENT TASKS CYCLES")
    };
    let (url, form) = (
        format!("redis+unix://{socket}"),
        serde_json::from_value(form.as_str().into())?,
    );
    let (tasks, cycles) = (tasks.parse()?, cycles.parse()?);
    match &**build {
        "current" => {
            let client = lockwright::Client::connect(url).name(name).await?;
            run(client, form, tasks, cycles).await
        }
        "released" => {
            let client = released::Client::connect(url).name(name).await?;
            run(client, form, tasks, cycles).await
        }
        _ => bail!("unknown build {build:?} (use current or released)"),
    }
}

async fn run(client: impl Locks, form: Form, tasks: usize, cycles: usize) -> Result<()> {
    let run = fastrand::u32(..);
    let mut running = JoinSet::new();
    for task in 0..tasks {
        let client = client.clone();
        running.spawn(async move {
            for cycle in 0..cycles / tasks {
                let name = format!("{run}:{task}:{cycle}");
                client.section(&name, Mode::Plain, form, ready(Ok(()))).await?;
            }
            anyhow::Ok(())
        });
    }
    running.join_all().await.into_iter().collect()
}
