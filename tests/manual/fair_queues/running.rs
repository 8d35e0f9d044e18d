//! What a failure of the running job does to the guide's first program.
//!
//! Job 1 meets the failure on Redis, while jobs 2 and 3 wait. The default times are checked in
//! memory, where time is virtual.

use lockwright::LockError;
use support::failover::{Failover, Route};
use support::failures::{Failure, Network, run_each};
use support::server::Server;
use tokio::task::JoinError;
use tokio::time::error::Elapsed;

use super::queue::Event::{Started, Succeeded};
use super::queue::{Caller, NO_LIMIT, Queue, SECOND, in_turn, lock_error_of, result_of};
use super::*;

/// Row of fair-queues.md: Redis loses its data in a restart or a failover
/// Row of fair-queues.md: The running job's host is paused or cut off
/// Row of fair-queues.md: The running job's host crashes
/// Row of fair-queues.md: A job hangs
/// Row of fair-queues.md: A job fails or panics
#[test]
#[ignore = "needs Redis"]
fn later_jobs_run_in_order_after_each_failure() {
    run_each(&Failure::ALL, async |failure| {
        let (redis, mut network) = (Server::start(), Network::default());
        let queue = Queue::at(redis.url()).await?;
        let mortal = Client::connect(network.route(&queue.url)).lease(6 * SECOND);
        match failure {
            // The program has no transaction of its own, so it sees only the job's error.
            Failure::WorkFails | Failure::DatabaseRefuses => {
                let error = fail_first_job(&queue, Failure::WorkFails).await?;
                assert_eq!(error.to_string(), "the work has failed");
            }
            Failure::WorkPanics => {
                assert!(fail_first_job(&queue, failure).await?.downcast::<JoinError>()?.is_panic());
            }
            Failure::WorkHangs | Failure::WorkOutlastsLimit => {
                assert!(fail_first_job(&queue, failure).await?.is::<Elapsed>());
            }
            Failure::CallerHangsUp => drop_first_caller(&queue).await?,
            Failure::HostIsKilled => {
                overtake_first_job(&queue, &mortal.await?, || network.kill()).await?;
            }
            Failure::HostGoesSilent => {
                let first =
                    overtake_first_job(&queue, &mortal.await?, || network.go_silent()).await?;
                finish_without_lock(&queue, first).await?;
            }
            Failure::RedisRestarts => {
                let host = Client::connect(&queue.url).await?;
                let first = overtake_first_job(&queue, &host, || redis.lose_locks()).await?;
                finish_without_lock(&queue, first).await?;
            }
        }
        Ok(())
    });
}

/// Row of fair-queues.md: Redis loses its data in a restart or a failover
#[tokio::test]
#[ignore = "needs Redis"]
async fn job_keeps_a_lock_that_the_new_primary_lacks() -> Result<()> {
    let mut redis = Failover::start(Route::Sentinel).await;
    let queue = Queue::at(redis.url()).await?;
    let host = Client::connect(&queue.url).await?;
    redis.promote().await;
    let first = queue.submit_paused(&host, 1).await?;
    let last = submit_later_jobs(&queue).await?;
    redis.finish();
    // Any grant shows that the queue has resumed.
    queue.healthy.lock("another").await?.unlock().await?;
    assert_eq!(queue.events(), [Started(1)]);
    queue.resume();
    result_of(first).await?;
    result_of(last).await?;
    assert_eq!(queue.events(), in_turn(&[1, 2, 3]));
    Ok(())
}

/// Returns the caller of the last one.
async fn submit_later_jobs(queue: &Queue) -> Result<Caller> {
    queue.submit(&queue.healthy, 2).await?;
    queue.submit(&queue.healthy, 3).await
}

/// Returns what the job's caller receives.
async fn fail_first_job(queue: &Queue, failure: Failure) -> Result<anyhow::Error> {
    let (host, holder) = (Client::connect(&queue.url).await?, queue.hold().await?);
    let first = queue.submit_work(&host, 1, SECOND, failure.strike_work(SECOND)).await?;
    let last = submit_later_jobs(queue).await?;
    holder.unlock().await?;
    result_of(last).await?;
    assert_eq!(
        queue.events(),
        [vec![Started(1)], in_turn(&[2, 3])].concat()
    );
    Ok(result_of(first).await.expect_err("the job should fail"))
}

async fn drop_first_caller(queue: &Queue) -> Result<()> {
    let first = queue.submit_paused(&queue.healthy, 1).await?;
    first.abort();
    assert!(first.await.is_err());
    let last = submit_later_jobs(queue).await?;
    queue.resume();
    result_of(last).await?;
    assert_eq!(queue.events(), in_turn(&[1, 2, 3]));
    Ok(())
}

/// Returns the caller of the first job, which is still running.
async fn overtake_first_job(queue: &Queue, host: &Client, fault: impl FnOnce()) -> Result<Caller> {
    let first = queue.submit_paused(host, 1).await?;
    let last = submit_later_jobs(queue).await?;
    assert_eq!(queue.events(), [Started(1)]);
    fault();
    result_of(last).await?;
    assert_eq!(
        queue.events(),
        [vec![Started(1)], in_turn(&[2, 3])].concat()
    );
    Ok(first)
}

async fn finish_without_lock(queue: &Queue, first: Caller) -> Result<()> {
    queue.resume();
    let error = lock_error_of(first).await?;
    assert!(matches!(error, LockError::Interrupted { .. }), "{error}");
    assert_eq!(queue.events().last(), Some(&Succeeded(1)));
    Ok(())
}

/// Row of fair-queues.md: A job hangs
/// Row of fair-queues.md: The running job's host crashes
#[tokio::test(start_paused = true)]
async fn job_without_a_limit_blocks_the_queue_until_a_lease_after_its_host_dies() -> Result<()> {
    let queue = Queue::in_memory().await?;
    let host = Client::connect(&queue.url).await?;
    queue.submit_work(&host, 1, NO_LIMIT, std::future::pending()).await?;
    submit_later_jobs(&queue).await?;
    sleep(600 * SECOND).await;
    host.faults()?.start_outage();
    sleep(19 * SECOND).await;
    assert_eq!(queue.events(), [Started(1)]);
    sleep(13 * SECOND).await;
    assert_eq!(queue.events()[1..], in_turn(&[2, 3]));
    Ok(())
}
