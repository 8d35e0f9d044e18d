//! The runner of `docs/job-runners.md` that stops without cancelling its job.

use std::future::ready;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering::SeqCst};
use std::time::Duration;

use anyhow::Result;
use lockwright::{Lock, LockError};
use tokio::time::{Instant, sleep};

use crate::{Job, hosts};

/// Returns `false` if the job was not started, so do not acknowledge it then.
async fn run(queue: Lock, stop: impl Future, job: impl Job) -> Result<bool> {
    let has_started = AtomicBool::new(false);
    let mut call = pin!(queue.call_to_completion(|_| {
        has_started.store(true, SeqCst);
        job
    }));
    tokio::select! {
        biased; // starts no job once `stop` has completed
        _ = stop => {}
        result = &mut call => return result.map(|()| true),
    }
    if !has_started.load(SeqCst) {
        return Ok(false); // dropping the call leaves the queue
    }
    call.await.map(|()| true)
}

// End of the copies.

const SECOND: Duration = Duration::from_secs(1);

fn job(finished: &Arc<AtomicU32>) -> impl Job + use<> {
    let finished = finished.clone();
    async move {
        sleep(60 * SECOND).await;
        finished.fetch_add(1, SeqCst);
        Ok(())
    }
}

#[tokio::test(start_paused = true)]
async fn queued_job_leaves_at_once_and_running_job_finishes() -> Result<()> {
    let hosts = hosts().await?;
    for queue in [
        hosts[0].fair_lock("jobs"),
        hosts[0].semaphore("workers", 1).fair(),
    ] {
        let (finished, started) = (Arc::default(), Instant::now());
        let runner = async || {
            let has_run = run(queue.clone(), sleep(SECOND), job(&finished)).await?;
            anyhow::Ok((has_run, started.elapsed().as_secs()))
        };
        assert_eq!(
            tokio::try_join!(runner(), runner())?,
            ((true, 60), (false, 1))
        );
        assert!(!run(queue.clone(), ready(()), job(&finished)).await?);
        assert!(queue.try_lock().await?.is_some());
        sleep(120 * SECOND).await;
        assert_eq!(finished.load(SeqCst), 1);
    }
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn stopping_runner_awaits_a_job_whose_lock_is_lost() -> Result<()> {
    let (client, finished) = (hosts().await?.remove(0), Arc::default());
    let faults = client.faults()?;
    let stop = async {
        sleep(SECOND).await;
        assert!(faults.lose_lock("jobs"));
    };
    let error = run(client.fair_lock("jobs"), stop, job(&finished)).await.unwrap_err();
    assert!(matches!(error.downcast()?, LockError::Interrupted { .. }));
    assert_eq!(finished.load(SeqCst), 1);
    Ok(())
}
