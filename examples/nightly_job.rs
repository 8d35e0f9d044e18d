//! A scheduled job that every host starts, but that succeeds only once per night.

use std::time::{Duration, SystemTime};

use anyhow::{Result, ensure};
use lockwright::{Client, current_slot};
use tokio::time::timeout;

mod support;

const DAY: Duration = Duration::from_secs(24 * 60 * 60);
/// Ends a job that hangs, which would otherwise keep its lock.
const JOB_LIMIT: Duration = Duration::from_secs(8);

async fn send_report(host: u32) -> Result<()> {
    ensure!(host != 1, "the mail server is down");
    Ok(())
}

async fn nightly(host: u32, scheduled: SystemTime) -> Result<()> {
    let client = Client::connect(support::url()).await?;
    let report = client.lock("nightly-report");
    let job = async move |_| timeout(JOB_LIMIT, send_report(host)).await?;
    // The job and its record outlive this caller. Only its limit or a lost lock cancels the job.
    let once = |_| report.call_once(scheduled, job);
    match report.call_to_completion(once).await {
        Ok(Some(())) => println!("host {host}: sent the report"),
        Ok(None) => println!("host {host}: skipped, the report is already sent"),
        Err(error) => println!("host {host}: failed, {error}"),
    }
    client.close().await;
    Ok(())
}

#[tokio::main]
async fn main() -> Result<()> {
    // The memory backend exists only while it has a client.
    let _keep_alive = Client::connect(support::url()).await?;
    let midnight = current_slot(DAY)?;
    for host in 1..=3 {
        nightly(host, midnight).await?;
    }
    Ok(())
}
