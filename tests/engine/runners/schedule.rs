//! Which times a scheduled job runs for, and how it is retried.

use std::future::pending;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering::SeqCst};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use anyhow::ensure;
use client_support::virtual_time::in_virtual_time;
use futures_util::FutureExt;
use tokio::time::sleep;

use super::fleet::{Fleet, LEASE, PERIOD, Run, failing_job, long_job, short_job};
use crate::{MILLI, Result, SECOND};

/// Returns the times of [`PERIOD`], moved by `offset`.
fn moved_by(offset: Duration) -> impl Fn(SystemTime) -> Option<SystemTime> {
    move |after| {
        let periods = after.duration_since(UNIX_EPOCH + offset).ok()?.as_secs() / PERIOD.as_secs();
        Some(UNIX_EPOCH + offset + (periods as u32 + 1) * PERIOD)
    }
}

#[tokio::test(start_paused = true)]
async fn new_job_waits_for_its_first_time_and_runs_once_for_each() -> Result {
    let fleet = Fleet::new().await?;
    // Neither dropping the handles nor dropping the clients ends the runners.
    drop(fleet.hosts(3, short_job).await?);
    fleet.until(3, 10.0).await;
    assert_eq!(fleet.attempted(), [1, 2, 3]);
    assert!(fleet.attempts().iter().all(|it| it.delay < 10 * MILLI));
    let client = fleet.client().await?;
    let millis = fleet.time_of(3).duration_since(UNIX_EPOCH)?.as_millis();
    assert_eq!(
        client.fenced("job:slot").peek().await?,
        Some(format!("completed {millis}"))
    );
    assert_eq!(
        client.fenced("job:runner").peek().await?,
        Some(format!("begun {millis}"))
    );
    assert!(client.inspect("*").await?.is_empty());
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn starting_host_catches_up_on_only_the_latest_time() -> Result {
    let fleet = Fleet::new().await?;
    let first = fleet.hosts(1, short_job).await?;
    fleet.until(1, 10.0).await;
    first[0].shut_down().await;
    fleet.until(4, 100.0).await;
    let _second = fleet.hosts(3, short_job).await?;
    fleet.until(4, 120.0).await;
    let _third = fleet.hosts(1, short_job).await?;
    fleet.until(5, 10.0).await;
    assert_eq!(fleet.attempted(), [1, 4, 5]);
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn moved_job_does_not_run_at_its_deployment() -> Result {
    let fleet = Fleet::new().await?;
    let old = fleet.hosts(1, short_job).await?;
    fleet.until(1, 120.0).await;
    old[0].shut_down().await;
    let client = fleet.client().await?;
    let job = fleet.observe(&client, short_job);
    let _runner = client.lock("job").spawn_at(moved_by(100 * SECOND), move |_, time| job(time))?;
    fleet.until(2, 99.0).await;
    assert_eq!(fleet.attempted(), [1]);
    fleet.until(2, 101.0).await;
    assert_eq!(fleet.attempted(), [1, 2]);
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn new_hosts_continue_a_first_run() -> Result {
    let fleet = Fleet::new().await?;
    let old = fleet.hosts(3, long_job).await?;
    fleet.until(1, 1.0).await;
    futures_util::future::join_all(old.iter().map(|host| host.shut_down())).await;
    let _new = fleet.hosts(3, long_job).await?;
    fleet.until(1, 100.0).await;
    assert_eq!(fleet.attempted(), [1, 1]);
    assert_eq!(fleet.begun_steps(), Vec::from_iter(10..20));
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn error_and_panic_are_retried() -> Result {
    fn job(Run { attempt, .. }: Run) -> impl Future<Output = Result> {
        assert!(attempt.number != 0, "before the future exists");
        async move {
            assert!(attempt.number != 1, "within the future");
            ensure!(attempt.number != 2, "a blip");
            Ok(())
        }
    }
    let fleet = Fleet::new().await?;
    let _hosts = fleet.hosts(1, job).await?;
    fleet.until(2, 1.0).await;
    assert_eq!(fleet.attempted(), [1, 1, 1, 1, 2]);
    let delays = Vec::from_iter(fleet.attempts().iter().map(|it| it.delay.as_secs_f64().round()));
    assert_eq!(delays, [0.0, 1.0, 2.0, 4.0, 0.0]);
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn panic_of_a_cancelled_job_does_not_end_the_runner() -> Result {
    struct PanicsOnDrop;
    impl Drop for PanicsOnDrop {
        fn drop(&mut self) {
            panic!("a destructor");
        }
    }
    let job = |Run { attempt, .. }| async move {
        if attempt.number == 0 {
            let _value = PanicsOnDrop;
            pending::<()>().await;
        }
        Ok(())
    };
    let fleet = Fleet::new().await?;
    let _hosts = fleet.hosts_with(1, |lock| lock.max_hold(SECOND), job).await?;
    fleet.until(1, 10.0).await;
    assert_eq!(fleet.succeeded(), [1]);
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn panic_in_the_schedule_neither_cancels_a_run_nor_ends_the_runner() -> Result {
    let fleet = Fleet::new().await?;
    let (client, is_broken) = (fleet.client().await?, Arc::new(AtomicBool::new(false)));
    let next = {
        let is_broken = is_broken.clone();
        move |after| {
            assert!(!is_broken.load(SeqCst), "no time zone");
            moved_by(Duration::ZERO)(after)
        }
    };
    let job = fleet.observe(&client, long_job);
    let _runner = client.lock("job").spawn_at(next, move |_, time| job(time))?;
    fleet.until(1, 1.0).await;
    is_broken.store(true, SeqCst);
    fleet.until(1, 45.0).await;
    is_broken.store(false, SeqCst);
    fleet.until(1, 145.0).await;
    is_broken.store(true, SeqCst);
    fleet.until(2, 5.0).await;
    is_broken.store(false, SeqCst);
    fleet.until(2, 50.0).await;
    assert_eq!(
        (fleet.attempted(), fleet.succeeded()),
        (vec![1, 2], vec![1, 2])
    );
    Ok(())
}

/// Starts a host whose calendar has no answer where it would name slot 2, as for a holiday.
async fn start_with_a_holiday<F>(fleet: &Fleet, job: fn(Run) -> F) -> Result
where
    F: Future<Output = Result> + Send + 'static,
{
    let (client, holiday) = (fleet.client().await?, fleet.time_of(2));
    let next = move |after| moved_by(Duration::ZERO)(after).filter(|it| *it != holiday);
    let job = fleet.observe(&client, job);
    let _runner = client.lock("job").spawn_at(next, move |_, time| job(time))?;
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn job_continues_after_a_time_that_its_calendar_omits() -> Result {
    let fleet = Fleet::new().await?;
    start_with_a_holiday(&fleet, short_job).await?;
    fleet.until(1, 100.0).await;
    start_with_a_holiday(&fleet, short_job).await?;
    fleet.until(4, 10.0).await;
    assert_eq!(fleet.attempted(), [1, 3, 4]);
    assert!(fleet.attempts().iter().all(|it| it.delay < 10 * MILLI));
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn latest_time_follows_a_run_that_outlasts_an_omitted_time() -> Result {
    let fleet = Fleet::new().await?;
    start_with_a_holiday(&fleet, |_| sleep(PERIOD.mul_f64(2.3)).map(Ok)).await?;
    fleet.until(3, 100.0).await;
    assert_eq!(fleet.attempted(), [1, 3]);
    Ok(())
}

#[test]
fn calendar_that_fails_briefly_at_a_time_keeps_that_run() -> Result {
    in_virtual_time(async {
        for failed_calls in 1..=6 {
            let fleet = Fleet::new().await?;
            let (client, failures) = (fleet.client().await?, Arc::new(AtomicU32::new(0)));
            let next = {
                let failures = failures.clone();
                move |after| {
                    let fails =
                        failures.fetch_update(SeqCst, SeqCst, |it| it.checked_sub(1)).is_ok();
                    moved_by(Duration::ZERO)(after).filter(|_| !fails)
                }
            };
            let job = fleet.observe(&client, short_job);
            let _runner = client.lock("job").spawn_at(next, move |_, time| job(time))?;
            fleet.until(1, 149.9).await;
            failures.store(failed_calls, SeqCst);
            fleet.until(3, 10.0).await;
            assert_eq!(fleet.attempted(), [1, 2, 3], "{failed_calls} failed calls");
            client.close().await;
        }
        Ok(())
    })
}

#[tokio::test(start_paused = true)]
async fn twenty_hosts_retry_no_more_often_than_one_and_leave_the_lock_free() -> Result {
    for count in [1, 20] {
        let fleet = Fleet::new().await?;
        let hosts = fleet.hosts(count, failing_job).await?;
        fleet.until(1, 100.0).await;
        assert!(fleet.client().await?.lock("job").try_lock().await?.is_some());
        // At the second time, most hosts are still waiting for their turn at the first.
        fleet.until(2, 149.0).await;
        let delays = fleet.attempts().into_iter().map(|it| it.delay.as_secs_f64().round() as u32);
        assert_eq!(
            Vec::from_iter(delays),
            [0, 1, 2, 4, 8, 16, 32, 64, 124].repeat(2),
            "{count} hosts"
        );
        for host in hosts {
            host.client.close().await;
        }
    }
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn next_time_replaces_one_that_never_succeeds_and_ends_its_pause() -> Result {
    let job = |Run { attempt, .. }| async move {
        ensure!(attempt.slot != 1, "bad data");
        Ok(())
    };
    let fleet = Fleet::new().await?;
    let _hosts = fleet.hosts(3, job).await?;
    fleet.until(2, 0.1).await;
    assert_eq!(fleet.succeeded(), [2]);
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn healthy_host_follows_a_sick_one() -> Result {
    let fleet = Fleet::new().await?;
    let _sick = fleet.hosts(1, failing_job).await?;
    fleet.until(1, 0.5).await;
    let _healthy = fleet.hosts(1, short_job).await?;
    fleet.until(1, 4.0).await;
    assert_eq!(
        (fleet.attempted(), fleet.succeeded()),
        (vec![1, 1], vec![1])
    );
    Ok(())
}

#[test]
fn job_that_outlasts_its_period_skips_to_the_latest_time() -> Result {
    in_virtual_time(async {
        let fleet = Fleet::new().await?;
        let _hosts = fleet.hosts(3, |_| sleep(PERIOD.mul_f64(2.3)).map(Ok)).await?;
        fleet.until(8, 1.0).await;
        assert_eq!(fleet.attempted(), [1, 3, 5, 7]);
        assert_eq!(fleet.succeeded(), [1, 3, 5]);
        Ok(())
    })
}

#[tokio::test(start_paused = true)]
async fn wait_ignores_the_timeout_and_may_outlast_a_period() -> Result {
    let fleet = Fleet::new().await?;
    let other = fleet.client().await?.fair_lock("job");
    let guard = other.lock().await?;
    let _hosts = fleet.hosts_with(1, |lock| lock.fair().timeout(SECOND), short_job).await?;
    fleet.until(1, 100.0).await;
    // A runner that queued again, after its timeout or for the later time, would be behind this.
    let later = tokio::spawn(other.lock());
    fleet.until(2, 100.0).await;
    drop(guard);
    let _guard = later.await??;
    assert_eq!(fleet.succeeded(), [2]);
    Ok(())
}

async fn hangs_once(Run { attempt, .. }: Run) -> Result {
    if attempt.number == 0 {
        pending::<()>().await;
    }
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn max_hold_cancels_a_job_and_releases_its_lock() -> Result {
    let fleet = Fleet::new().await?;
    let _hosts = fleet.hosts_with(3, |lock| lock.max_hold(3 * SECOND), hangs_once).await?;
    fleet.until(1, 3.5).await;
    assert!(fleet.client().await?.lock("job").try_lock().await?.is_some());
    // The limit does not cut the pause short.
    assert_eq!(fleet.attempted(), [1]);
    fleet.until(1, 6.5).await;
    assert_eq!(fleet.succeeded(), [1]);
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn lost_lock_cancels_a_job() -> Result {
    let fleet = Fleet::new().await?;
    let hosts = fleet.hosts(3, hangs_once).await?;
    fleet.until(1, 1.0).await;
    assert!(hosts[fleet.latest_host()].client.faults()?.lose_lock("job"));
    fleet.until(1, 3.0).await;
    assert_eq!(
        (fleet.attempted(), fleet.succeeded()),
        (vec![1, 1], vec![1])
    );
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn another_host_takes_over_within_a_lease() -> Result {
    let fleet = Fleet::new().await?;
    let hosts = fleet.hosts(3, hangs_once).await?;
    fleet.until(1, 1.0).await;
    hosts[fleet.latest_host()].client.faults()?.start_outage();
    sleep(LEASE + 2 * SECOND).await;
    assert_eq!(
        (fleet.attempted(), fleet.succeeded()),
        (vec![1, 1], vec![1])
    );
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn job_runs_soon_after_a_long_outage() -> Result {
    let fleet = Fleet::new().await?;
    let hosts = fleet.hosts_with(1, |lock| lock.fail_fast(), short_job).await?;
    hosts[0].client.faults()?.start_outage();
    fleet.until(1, 100.0).await;
    hosts[0].client.faults()?.end_outage();
    fleet.until(1, 104.0).await;
    assert_eq!(fleet.succeeded(), [1]);
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn value_of_the_application_is_not_overwritten() -> Result {
    let fleet = Fleet::new().await?;
    let value = fleet.client().await?.fenced("job:runner");
    value.set(1, "web-3").await?;
    let _hosts = fleet.hosts(1, short_job).await?;
    fleet.until(1, 10.0).await;
    assert_eq!(
        (value.peek().await?.as_deref(), fleet.attempted()),
        (Some("web-3"), vec![])
    );
    value.delete(1).await?;
    fleet.until(1, 30.0).await;
    assert_eq!(fleet.succeeded(), [1]);
    Ok(())
}

/// The old hosts run the manual's loop around `call_once`, whose ticks may be early. The fleet goes
/// from them to runners and back, each time during a run.
#[tokio::test(start_paused = true)]
async fn hosts_with_call_once_share_the_name_during_a_deployment() -> Result {
    let fleet = Fleet::new().await?;
    let start_old = async |first_slot: u32| {
        let (client, fleet) = (fleet.client().await?, fleet.clone());
        let (lock, job) = (client.lock("job"), fleet.observe(&client, long_job));
        let task = tokio::spawn(async move {
            for slot in first_slot.. {
                fleet.until(slot - 1, 147.0).await;
                let time = fleet.time_of(slot);
                while lock.call_once(time, |_| job(time)).await.is_err() {
                    sleep(SECOND).await;
                }
            }
        });
        anyhow::Ok((client, task))
    };
    let (client, task) = start_old(1).await?;
    fleet.until(2, 10.0).await;
    let new = fleet.hosts(2, long_job).await?;
    task.abort();
    client.close().await;
    fleet.until(3, 10.0).await;
    let _old = start_old(3).await?;
    new[fleet.latest_host() - 1].shut_down().await;
    fleet.until(5, 100.0).await;
    assert_eq!(fleet.succeeded(), [1, 2, 3, 4, 5]);
    assert_eq!(fleet.begun_steps(), Vec::from_iter(10..60));
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn new_host_continues_the_last_time_of_a_finite_schedule() -> Result {
    let fleet = Fleet::new().await?;
    // The backend's data ends with its last client.
    let (_client, last) = (fleet.client().await?, fleet.time_of(1));
    let start = async |job: fn(Run) -> _| {
        let client = fleet.client().await?;
        let (job, next) = (fleet.observe(&client, job), move |it| {
            (it < last).then_some(last)
        });
        anyhow::Ok(client.lock("job").spawn_at(next, move |_, time| job(time))?)
    };
    let old = start(|run| failing_job(run).boxed()).await?;
    fleet.until(1, 0.5).await;
    old.stop().await;
    for seconds in [10.0, 20.0] {
        let _new = start(|run| short_job(run).boxed()).await?;
        fleet.until(1, seconds).await;
    }
    assert_eq!(
        (fleet.attempted(), fleet.succeeded()),
        (vec![1, 1], vec![1])
    );
    Ok(())
}

/// A job that blocks its thread also blocks its runner, which could otherwise keep that lock forever.
/// Here, a busy lock keeps the runner from continuing instead.
#[tokio::test(start_paused = true)]
async fn max_hold_also_limits_the_lock_for_which_the_hosts_queue() -> Result {
    let fleet = Fleet::new().await?;
    let client = fleet.client().await?;
    let _busy = client.lock("job").await?;
    let _host = fleet.hosts_with(1, |lock| lock.max_hold(SECOND), short_job).await?;
    fleet.until(1, 1.0).await;
    assert!(client.lock("job:runner").try_lock().await?.is_none());
    assert!(client.lock("job:runner").try_lock_for(PERIOD).await?.is_some());
    Ok(())
}
