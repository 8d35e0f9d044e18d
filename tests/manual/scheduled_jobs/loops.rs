//! The loops of `examples/scheduler.rs` and `examples/shutdown.rs` outlive a job's own failures.
//! [`crate::effects`] runs the calls that they make against the failures of hosts and servers.

use std::panic::AssertUnwindSafe;
use std::time::{Duration, SystemTime};

use anyhow::{Result, bail};
use futures_util::FutureExt;
use futures_util::future::join_all;
use lockwright::Lock;
use support::failures::{Failure, run_each};
use tokio::time::{pause, timeout};
use tokio_util::sync::CancellationToken;

use crate::stopping::run;
use crate::{Job, hosts};

const JOB_LIMIT: Duration = Duration::from_secs(8);

/// Uses a task, so that a job's panic does not end the scheduler's loop.
async fn run_tick(lock: Lock, slot: SystemTime, job: impl Job) -> Result<Option<()>> {
    let limited = async |_| timeout(JOB_LIMIT, job).await?;
    let tick = async move { lock.call_to_completion(|_| lock.call_once(slot, limited)).await };
    tokio::spawn(tick).await?
}

/// Catches a job's panic, which would end the others. Spawned tasks would queue in any order.
async fn run_all(
    queue: Lock,
    stop: CancellationToken,
    jobs: impl Iterator<Item = impl Job>,
) -> Vec<Result<bool>> {
    let runs = jobs.map(async |job| {
        let limited = async { timeout(JOB_LIMIT, job).await? };
        let turn = run(queue.clone(), stop.cancelled(), limited);
        let outcome = AssertUnwindSafe(turn).catch_unwind().await;
        outcome.unwrap_or_else(|_| bail!("the job has panicked"))
    });
    // `try_join_all` would stop waiting for the running job as soon as a queued one fails.
    join_all(runs).await
}

// End of the copies.

const OWN_FAILURES: [Failure; 4] = [
    Failure::WorkFails,
    Failure::WorkPanics,
    Failure::WorkHangs,
    Failure::WorkOutlastsLimit,
];

async fn job(failure: Option<Failure>) -> Result<()> {
    match failure {
        Some(failure) => failure.strike_work(JOB_LIMIT).await,
        None => Ok(()),
    }
}

#[test]
fn failed_tick_returns_an_error_and_leaves_its_slot_open() {
    run_each(&OWN_FAILURES, async |failure| {
        pause();
        let (hosts, slot) = (hosts().await?, SystemTime::now());
        let tick = |host: usize, job| {
            timeout(2 * JOB_LIMIT, run_tick(hosts[host].lock("sync"), slot, job))
        };
        assert!(tick(0, job(Some(failure))).await?.is_err());
        assert_eq!(tick(1, job(None)).await??, Some(()));
        Ok(())
    });
}

#[test]
fn failed_job_does_not_end_the_queued_ones() {
    run_each(&OWN_FAILURES, async |failure| {
        pause();
        let queue = hosts().await?[0].fair_lock("jobs");
        let jobs = [None, Some(failure), None].into_iter().map(job);
        let results = timeout(
            2 * JOB_LIMIT,
            run_all(queue, CancellationToken::new(), jobs),
        )
        .await?;
        assert!(
            matches!(results[..], [Ok(true), Err(_), Ok(true)]),
            "{results:?}"
        );
        Ok(())
    });
}
