//! A job runner: three hosts share a pool of two workers, which takes jobs in FIFO order.

use std::time::Duration;

use anyhow::Result;
use futures_util::future::try_join_all;
use lockwright::{Client, Lock};
use tokio::time::sleep;

mod support;

const JOBS: [&str; 6] = [
    "invoices",
    "reminders",
    "backups",
    "reports",
    "thumbnails",
    "letters",
];

fn workers(client: &Client) -> Lock {
    client.semaphore("workers", 2).fair().lease(Duration::from_secs(10)) // bounds the delay after a crash
}

async fn run(client: Client, job: &'static str) -> Result<()> {
    let work = async move |_| {
        println!("started {job}");
        sleep(Duration::from_millis(200)).await;
        println!("finished {job}");
        Ok(())
    };
    workers(&client).label(job).call_to_completion(work).await
}

/// Returns the labels of the waiting jobs, as `lockwright ls` shows them.
async fn queue(client: &Client) -> Result<Vec<String>> {
    let locks = client.inspect("workers").await?;
    let waiters = locks.into_iter().flat_map(|lock| lock.waiters);
    Ok(waiters.filter_map(|waiter| waiter.label).collect())
}

#[tokio::main]
async fn main() -> Result<()> {
    let operator = Client::connect(support::url()).await?;
    let hosts = try_join_all((0..3).map(|_| Client::connect(support::url()).into_future())).await?;

    workers(&operator).resize(0).await?; // pauses the pool: jobs queue, and none starts
    let mut runs = Vec::new();
    for (job, host) in JOBS.into_iter().zip(hosts.iter().cycle()) {
        runs.push(tokio::spawn(run(host.clone(), job)));
        while !queue(&operator).await?.iter().any(|label| label == job) {
            sleep(Duration::from_millis(10)).await;
        }
    }
    println!("queued: {}", queue(&operator).await?.join(", "));

    workers(&operator).resize(2).await?;
    try_join_all(runs).await?.into_iter().collect()
}
