//! A submitted job and a tick of `call_once`, which stop without cancelling their work.

use std::future::ready;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering::SeqCst};
use std::time::{Duration, SystemTime};

use anyhow::Result;
use lockwright::Lock;
use tokio::time::{Instant, sleep};

use super::earlier::run_slot;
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

#[tokio::test(start_paused = true)]
async fn idle_host_stops_at_once_while_another_finishes_the_slot() -> Result<()> {
    let (hosts, finished) = (hosts().await?, Arc::default());
    let (slot, started) = (SystemTime::now(), Instant::now());
    let tick = async |host: usize| {
        run_slot(
            hosts[host].lock("invoices"),
            slot,
            sleep(SECOND),
            job(&finished),
        )
        .await?;
        anyhow::Ok(started.elapsed().as_secs())
    };
    assert_eq!(tokio::try_join!(tick(0), tick(1))?, (60, 1));
    tick(2).await?;
    assert_eq!(finished.load(SeqCst), 1);
    Ok(())
}
