//! Which records of completed jobs come back after a loss of data.

use std::time::UNIX_EPOCH;

use lockwright::Client;
use support::time::with_timeout;
use tokio::time::sleep;

use super::deployment::{Deployment, Fault, wait_for_gate};
use crate::{MILLI, Result, SECOND};

/// Returns whether the job has run.
async fn call_once(host: &Client, slot: u32) -> Result<bool> {
    let job = host
        .lock("once")
        .call_once(UNIX_EPOCH + slot * SECOND, async |_| anyhow::Ok(()));
    Ok(with_timeout("the job", job).await?.is_some())
}

async fn runner_record(host: &Client) -> Result<Option<String>> {
    Ok(host.fenced("periodic:slot").peek().await?)
}

/// Lets a runner complete at least one more time, and returns its last record.
async fn run_periodic_job(host: &Client) -> Result<Option<String>> {
    let before = runner_record(host).await?;
    let runner = host.lock("periodic").spawn_every(200 * MILLI, async |_, _| anyhow::Ok(()))?;
    with_timeout("a run", async {
        while runner_record(host).await? == before {
            sleep(20 * MILLI).await;
        }
        anyhow::Ok(())
    })
    .await?;
    runner.stop().await;
    runner_record(host).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs Redis"]
async fn latest_record_replaces_that_of_a_snapshot() -> Result {
    let mut deployment = Deployment::single();
    let (first, second) = tokio::join!(deployment.connect(), deployment.connect());
    assert!(call_once(&first, 1).await?);
    run_periodic_job(&first).await?;
    deployment.save();
    // Both hosts then know a later record than the snapshot's.
    let mut latest = None;
    for (host, slot) in [(&first, 2), (&second, 3)] {
        assert!(call_once(host, slot).await?);
        latest = run_periodic_job(host).await?;
    }

    deployment.inject(Fault::OldSnapshot);
    assert!(!call_once(&first, 3).await?);
    wait_for_gate(&first).await?;
    assert_eq!(runner_record(&first).await?, latest);
    assert!(call_once(&first, 4).await?);
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs Redis"]
async fn missing_record_is_restored_only_for_call_once_and_not_after_a_flush() -> Result {
    let mut deployment = Deployment::single();
    let (host, other) = tokio::join!(deployment.connect(), deployment.connect());
    assert!(call_once(&host, 1).await?);
    run_periodic_job(&host).await?;

    deployment.inject(Fault::Restart);
    assert!(!call_once(&other, 1).await?);
    wait_for_gate(&other).await?;
    assert_eq!(runner_record(&other).await?, None);

    deployment.inject(Fault::Flush);
    assert!(call_once(&other, 1).await?);
    Ok(())
}
