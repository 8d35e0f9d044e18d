//! What a failure does to the jobs that wait in the guide's first program.

use lockwright::LockError;
use support::database::until;
use support::failures::{Failure, Network, run_each};
use support::server::Server;
use support::time::with_timeout_after;
use tokio::time::Instant;

use super::queue::{Caller, Queue, SECOND, in_turn, lock_error_of, result_of};
use super::*;

#[tokio::test(start_paused = true)]
async fn dropped_waiter_never_starts_and_queues_again_at_the_back() -> Result<()> {
    let queue = Queue::in_memory().await?;
    let holder = queue.hold().await?;
    let first = queue.submit(&queue.healthy, 1).await?;
    queue.submit(&queue.healthy, 2).await?;
    first.abort();
    until("the job to leave", async || {
        Ok(!queue.is_waiting(1).await?)
    })
    .await?;
    let again = queue.submit(&queue.healthy, 1).await?;
    holder.unlock().await?;
    result_of(again).await?;
    assert_eq!(queue.events(), in_turn(&[2, 1]));
    Ok(())
}

/// Row of fair-queues.md: A waiting host crashes or restarts
#[test]
#[ignore = "needs Redis"]
fn job_of_a_dead_host_is_lost_and_queues_again_at_the_back() {
    let crashes = [Failure::HostIsKilled, Failure::HostGoesSilent];
    run_each(&crashes, async |failure| {
        let (redis, mut network) = (Server::start(), Network::default());
        let queue = Queue::at(redis.url()).await?;
        let url = redis.url() + "?name=runner";
        let holder = queue.hold().await?;
        queue.submit(&Client::connect(network.route(&url)).await?, 1).await?;
        queue.submit(&queue.healthy, 2).await?;
        queue.submit(&queue.healthy, 3).await?;
        match failure {
            Failure::HostIsKilled => network.kill(),
            _ => network.go_silent(),
        }
        let again = queue.submit(&Client::connect(url).await?, 1).await?;
        holder.unlock().await?;
        result_of(again).await?;
        assert_eq!(queue.events(), in_turn(&[2, 3, 1]));
        Ok(())
    });
}

/// Row of fair-queues.md: A waiting host is disconnected at its turn
#[tokio::test]
#[ignore = "needs Redis"]
async fn disconnected_waiter_is_passed_until_it_returns() -> Result<()> {
    let (redis, mut network) = (Server::start(), Network::default());
    let queue = Queue::at(redis.url()).await?;
    let host = Client::connect(network.route(&queue.url))
        .unavailable_after(60 * SECOND)
        .await?;
    let holder = queue.hold().await?;
    queue.submit(&host, 1).await?;
    queue.submit_paused(&queue.healthy, 2).await?;
    let last = queue.submit(&queue.healthy, 3).await?;
    host.ping().await?; // it has then read the reply that queued its job

    network.kill();
    holder.unlock().await?;
    queue.until_started(2).await;
    network.heal();
    until("the job to return", async || queue.is_waiting(1).await).await?;
    queue.resume();
    result_of(last).await?;
    assert_eq!(queue.events(), in_turn(&[2, 1, 3]));
    Ok(())
}

/// Row of fair-queues.md: Redis is unreachable for over 10 s
#[tokio::test]
#[ignore = "needs Redis"]
async fn waiter_fails_once_redis_has_been_down_for_ten_seconds() -> Result<()> {
    let mut redis = Server::start();
    let (queue, host) = (
        Queue::at(redis.url()).await?,
        Client::connect(redis.url()).await?,
    );
    let _holder = queue.hold().await?;
    let submitted_at = Instant::now();
    let waiter = queue.submit(&host, 1).await?;
    redis.kill();
    let result = with_timeout_after("the waiter to fail", 10 * SECOND, waiter).await?;
    let error: LockError = result.expect_err("the call should fail").downcast()?;
    assert!(matches!(error, LockError::Unavailable(_)), "{error}");
    assert!(submitted_at.elapsed() >= 10 * SECOND);
    assert_eq!(queue.events(), []);
    Ok(())
}

/// Returns the callers of a running job and two waiting ones, once the outage has ended.
async fn run_through_outage(queue: &Queue, options: &str, outage: Duration) -> Result<[Caller; 3]> {
    let host = Client::connect(format!("{}{options}", queue.url)).await?;
    let callers = [
        queue.submit_paused(&host, 1).await?,
        queue.submit(&host, 2).await?,
        queue.submit(&host, 3).await?,
    ];
    host.faults()?.start_outage();
    sleep(outage).await;
    host.faults()?.end_outage();
    queue.resume();
    Ok(callers)
}

/// Row of fair-queues.md: Redis is unreachable for over 10 s
#[tokio::test(start_paused = true)]
async fn long_outage_fails_the_waiters() -> Result<()> {
    let queue = Queue::in_memory().await?;
    let [running, waiters @ ..] = run_through_outage(&queue, "", 13 * SECOND).await?;
    for waiter in waiters {
        let error = lock_error_of(waiter).await?;
        assert!(matches!(error, LockError::Unavailable(_)), "{error}");
    }
    result_of(running).await?;
    assert_eq!(queue.events(), in_turn(&[1]));
    Ok(())
}

/// Row of fair-queues.md: Redis is unreachable for over 10 s
#[tokio::test(start_paused = true)]
async fn queue_outlasts_an_outage_within_its_options() -> Result<()> {
    let taught = "?unavailable_after=60s&lease=120s";
    assert!(include_str!("../../../docs/fair-queues.md").contains(taught));
    for (options, outage) in [("", 8 * SECOND), (taught, 58 * SECOND)] {
        let queue = Queue::in_memory().await?;
        for caller in run_through_outage(&queue, options, outage).await? {
            result_of(caller).await?;
        }
        assert_eq!(queue.events(), in_turn(&[1, 2, 3]));
    }
    Ok(())
}
