//! `cycles SOCKET CLIENT TASKS CYCLES` runs uncontended cycles, each on a new name.
//!
//! `scripts/count-instructions` runs it under callgrind.

use anyhow::bail;
use lockwright::Client;
use tokio::task::JoinSet;

#[tokio::main(flavor = "current_thread")]
async fn main() -> anyhow::Result<()> {
    let [_, socket, name, tasks, cycles] = &std::env::args().collect::<Vec<_>>()[..] else {
        bail!("usage: cycles SOCKET CLIENT TASKS CYCLES")
    };
    let (tasks, cycles): (usize, usize) = (tasks.parse()?, cycles.parse()?);
    let client = Client::connect(format!("redis+unix://{socket}")).name(name).await?;
    let run = fastrand::u32(..);
    let mut running = JoinSet::new();
    for task in 0..tasks {
        let client = client.clone();
        running.spawn(async move {
            for cycle in 0..cycles / tasks {
                let guard = client.lock(format!("{run}:{task}:{cycle}")).await?;
                guard.unlock().await?;
            }
            anyhow::Ok(())
        });
    }
    running.join_all().await.into_iter().collect()
}
