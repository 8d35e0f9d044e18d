//! A job runner: three hosts share a pool of two workers, which takes jobs in FIFO order.

use std::time::Duration;

use anyhow::Result;
use futures_util::future::{join_all, try_join_all};
use lockwright::{Client, Lock};
use tokio::time::{sleep, timeout};

mod support;

const JOBS: [&str; 6] = [
    "invoices",
    "reminders",
    "backups",
    "reports",
    "thumbnails",
    "letters",
];
/// Ends a job that hangs, which would otherwise keep its permit.
const JOB_LIMIT: Duration = Duration::from_secs(8);

fn workers(client: &Client) -> Lock {
    client.semaphore("workers", 2).fair().lease(Duration::from_secs(10)) // bounds the delay after a crash
}

async fn run(client: Client, job: &'static str) -> Result<()> {
    let work = async move {
        println!("started {job}");
        sleep(Duration::from_millis(200)).await;
        println!("finished {job}");
        Ok(())
    };
    let limited = async |_| timeout(JOB_LIMIT, work).await?;
    workers(&client).label(job).call_to_completion(limited).await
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
    // `try_join_all` would end the process, and all other jobs, as soon as one of them panics.
    let results = join_all(runs).await;
    join_all(hosts.iter().map(Client::close)).await;
    results.into_iter().try_for_each(|result| result?)
}
