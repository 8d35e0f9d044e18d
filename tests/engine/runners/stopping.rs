//! `stop`, and then `close`.

use std::future::pending;
use std::sync::{Arc, OnceLock};

use futures_util::FutureExt;
use lockwright::JobRunner;
use tokio::runtime::Handle;
use tokio::time::{sleep, timeout};

use super::fleet::{Fleet, GRACE, LEASE, Run, UNAVAILABLE_AFTER, failing_job, long_job, short_job};
use crate::{MILLI, Result, SECOND};

#[tokio::test(start_paused = true)]
async fn waiting_or_pausing_host_stops_at_once() -> Result {
    let fleet = Fleet::new().await?;
    let hosts = fleet.hosts(4, failing_job).await?;
    assert!(hosts[3].shut_down().await < 10 * MILLI, "before its time");
    fleet.until(1, 100.0).await;
    let pausing = fleet.latest_host();
    assert!(
        hosts[(pausing + 1) % 3].shut_down().await < 10 * MILLI,
        "in the queue"
    );
    assert!(
        hosts[pausing].shut_down().await < 10 * MILLI,
        "in its pause"
    );
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn short_job_finishes_and_may_lock_again() -> Result {
    let job = |Run { lock, .. }| async move {
        sleep(3 * SECOND).await;
        lock.call_to_completion(async |_| anyhow::Ok(())).await
    };
    let fleet = Fleet::new().await?;
    let hosts = fleet.hosts(3, job).await?;
    fleet.until(1, 1.0).await;
    hosts[fleet.latest_host()].runner.stop().await;
    assert!(hosts[0].client.fenced("job:slot").peek().await?.is_some());
    fleet.until(1, 100.0).await;
    assert_eq!((fleet.attempted(), fleet.succeeded()), (vec![1], vec![1]));
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn close_waits_for_a_job_and_its_record_and_ends_the_runner() -> Result {
    let fleet = Fleet::new().await?;
    let hosts = fleet.hosts(3, short_job).await?;
    fleet.until(1, 1.0).await;
    let host = &hosts[fleet.latest_host()];
    host.client.close().await;
    assert!(host.runner.stop().now_or_never().is_some());
    fleet.until(1, 100.0).await;
    assert_eq!((fleet.attempted(), fleet.succeeded()), (vec![1], vec![1]));
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn long_job_ends_between_two_writes_and_another_host_continues_it() -> Result {
    let fleet = Fleet::new().await?;
    let hosts = fleet.hosts(3, long_job).await?;
    fleet.until(1, 1.0).await;
    assert_eq!(
        hosts[fleet.latest_host()].shut_down().await.as_secs_f64().round(),
        7.0
    );
    fleet.until(1, 41.0).await;
    assert_eq!(
        (fleet.attempted(), fleet.succeeded()),
        (vec![1, 1], vec![1])
    );
    assert_eq!(fleet.begun_steps(), Vec::from_iter(10..20));
    Ok(())
}

/// Its commit may still be on its way, so its lock is left to expire.
#[tokio::test(start_paused = true)]
async fn other_long_job_is_cut_off_when_close_gives_up() -> Result {
    let fleet = Fleet::new().await?;
    let hosts = fleet.hosts(2, |_| pending()).await?;
    fleet.until(1, 1.0).await;
    let host = &hosts[fleet.latest_host()];
    assert_eq!(
        host.shut_down().await.as_secs(),
        (GRACE + UNAVAILABLE_AFTER).as_secs()
    );
    timeout(MILLI, host.runner.stop()).await?;
    sleep(LEASE / 2).await;
    assert_eq!(fleet.attempted(), [1]);
    sleep(LEASE / 2 + SECOND).await;
    assert_eq!(fleet.attempted(), [1, 1]);
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn call_itself_stops_the_runner_and_leaves_no_task() -> Result {
    let fleet = Fleet::new().await?;
    let client = fleet.client().await?;
    let tasks = || Handle::current().metrics().num_alive_tasks();
    let (before, job) = (tasks(), fleet.observe(&client, short_job));
    let runner = client.lock("job").spawn_every(super::fleet::PERIOD, move |_, time| job(time))?;
    fleet.until(1, 1.0).await;
    drop(runner.stop());
    assert!(timeout(MILLI, runner.stop()).await.is_err());
    let stopped = tokio::spawn(runner.stop());
    drop(runner);
    stopped.await?;
    assert_eq!(fleet.succeeded(), [1]);
    fleet.until(3, 1.0).await;
    assert_eq!((fleet.attempted(), tasks()), (vec![1], before));
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn job_can_stop_its_own_runner() -> Result {
    let client = lockwright::Client::connect("memory://").await?;
    let runner = Arc::new(OnceLock::<JobRunner>::new());
    let (sender, mut runs) = tokio::sync::mpsc::unbounded_channel();
    let own = runner.clone();
    let job = move |_| {
        drop(own.get().expect("the handle").stop());
        std::future::ready(sender.send(()).map(|()| true))
    };
    runner
        .set(client.lock("job").spawn_loop(SECOND, job)?)
        .expect("the first handle");
    assert_eq!((runs.recv().await, runs.recv().await), (Some(()), None));
    Ok(())
}
