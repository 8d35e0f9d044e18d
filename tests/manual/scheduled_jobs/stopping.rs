//! A submitted job, which stops without cancelling its work.

use std::future::ready;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering::SeqCst};
use std::time::Duration;

use anyhow::Result;
use lockwright::Lock;
use tokio::time::{Instant, sleep};

use crate::recipes::{Job, hosts};

extracted!("docs/fair-queues.md", run);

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
