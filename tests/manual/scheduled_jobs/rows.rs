//! The guide's table of failures, and its shutdown. The default times are checked in memory, where
//! time is virtual.

use std::time::Duration;

use anyhow::Result;
use lockwright::Client;
use support::failures::{Failure, Network, run_each};
use support::server::Server;
use support::time::{with_timeout, with_timeout_after};
use tokio::time::{Instant, pause, sleep};

use super::reports::Step::{Meets, Takes};
use super::reports::{MAX_HOLD, PERIOD, Reports, every_second, schedule_report, shut_down};
use crate::recipes::hosts;

const SECOND: Duration = Duration::from_secs(1);
const LEASE: Duration = Duration::from_secs(30);

/// Row of scheduled-jobs.md: Redis loses its data in a restart or a failover
/// Row of scheduled-jobs.md: The running host is paused or cut off
/// Row of scheduled-jobs.md: The running host crashes
/// Row of scheduled-jobs.md: The job hangs
/// Row of scheduled-jobs.md: The job fails or panics
#[test]
#[ignore = "needs Redis"]
fn job_succeeds_after_each_failure() {
    run_each(&Failure::ALL, async |failure| match failure {
        Failure::WorkFails | Failure::WorkPanics => failed_run_is_retried(failure).await,
        // The program has no transaction of its own, so it sees only the job's error.
        Failure::DatabaseRefuses => failed_run_is_retried(Failure::WorkFails).await,
        Failure::WorkHangs | Failure::WorkOutlastsLimit => max_hold_ends_the_run(failure).await,
        Failure::CallerHangsUp => dropped_runner_continues().await,
        Failure::HostIsKilled => other_host_takes_over(Network::kill).await,
        Failure::HostGoesSilent => other_host_takes_over(Network::go_silent).await,
        Failure::RedisRestarts => second_run_overlaps_the_first().await,
    });
}

async fn failed_run_is_retried(failure: Failure) -> Result<()> {
    pause();
    let reports = Reports::new([Meets(failure); 8]);
    reports.schedule_on(&hosts().await?)?;
    assert!(reports.ended(8).await?.has_succeeded);
    let runs = reports.runs();
    assert!(runs.iter().all(|run| run.time == runs[0].time), "{runs:?}");
    let pauses = runs.windows(2).map(|it| (it[1].started - it[0].started).as_secs_f64().round());
    assert_eq!(Vec::from_iter(pauses), [1., 1., 2., 4., 8., 16., 32., 60.]);
    Ok(())
}

async fn max_hold_ends_the_run(failure: Failure) -> Result<()> {
    pause();
    let reports = Reports::new([Meets(failure)]);
    reports.schedule_on(&hosts().await?)?;
    reports.started(0).await?;
    let (first, second) = (reports.ended(0).await?, reports.ended(1).await?);
    assert!(!first.has_succeeded && second.has_succeeded);
    assert!((second.started - first.started).abs_diff(MAX_HOLD) < 2 * SECOND);
    Ok(())
}

async fn dropped_runner_continues() -> Result<()> {
    pause();
    let reports = Reports::new([Takes(LEASE)]);
    let runners = reports.schedule_on(&hosts().await?)?;
    reports.started(0).await?;
    drop(runners);
    let (first, second) = (reports.ended(0).await?, reports.ended(1).await?);
    assert!(first.has_succeeded && second.has_succeeded);
    assert_eq!(second.time, first.time + PERIOD);
    Ok(())
}

/// Returns once host 0 is within a run that does not end, and host 1 has a runner too.
async fn start_two_hosts(first: Client, redis: &Server) -> Result<Reports> {
    let reports = Reports::new([Meets(Failure::WorkHangs)]);
    let _first = every_second::schedule_report(&first, reports.mailer(0))?;
    with_timeout("the first run", reports.started(0)).await?;
    let second = Client::connect(redis.url()).await?;
    let _second = every_second::schedule_report(&second, reports.mailer(1))?;
    Ok(reports)
}

async fn other_host_takes_over(die: fn(&Network)) -> Result<()> {
    let (redis, mut network) = (Server::start(), Network::default());
    let mortal = Client::connect(network.route(&redis.url())).lease(6 * SECOND).await?;
    let reports = start_two_hosts(mortal, &redis).await?;
    die(&network);
    let second = with_timeout_after("a takeover", 6 * SECOND, reports.ended(1)).await?;
    assert!(second.host == 1 && second.has_succeeded, "{second:?}");
    with_timeout("the cancellation", reports.ended(0)).await?;
    Ok(())
}

/// The first host does not hear of the restart at first, and its lease outlasts any stall.
async fn second_run_overlaps_the_first() -> Result<()> {
    let (mut redis, mut network) = (Server::start(), Network::default());
    let first = Client::connect(network.route(&redis.url())).lease(MAX_HOLD).await?;
    let reports = start_two_hosts(first, &redis).await?;
    network.go_silent();
    redis.restart();
    let second = with_timeout("a second run", reports.ended(1)).await?;
    assert!(second.host == 1 && second.has_succeeded, "{second:?}");
    assert_eq!(reports.runs()[0].ended, None);
    network.heal();
    with_timeout("the cancellation", reports.ended(0)).await?;
    Ok(())
}

/// Row of scheduled-jobs.md: The running host is paused or cut off
/// Row of scheduled-jobs.md: The running host crashes
#[tokio::test(start_paused = true)]
async fn other_host_repeats_the_time_within_a_lease() -> Result<()> {
    let (hosts, reports) = (hosts().await?, Reports::new([Meets(Failure::WorkHangs)]));
    reports.schedule_on(&hosts)?;
    let first = reports.started(0).await?;
    hosts[first.host].faults()?.start_outage();
    let second = reports.ended(1).await?;
    assert!(second.has_succeeded && second.host != first.host);
    assert_eq!(second.time, first.time);
    assert!(second.started - first.started < LEASE + 2 * SECOND);
    assert!(reports.runs()[0].ended.is_some_and(|end| end <= second.started));
    Ok(())
}

/// Row of scheduled-jobs.md: Redis is unreachable
#[tokio::test(start_paused = true)]
async fn latest_time_runs_after_an_outage() -> Result<()> {
    let (hosts, reports) = (hosts().await?, Reports::new([Meets(Failure::WorkHangs)]));
    reports.schedule_on(&hosts)?;
    let first = reports.started(0).await?;
    let links = hosts.iter().map(Client::faults).collect::<Result<Vec<_>, _>>()?;
    links.iter().for_each(|link| link.start_outage());
    reports.ended(0).await?;
    assert!(first.started.elapsed() <= LEASE);

    sleep(2 * PERIOD).await;
    assert_eq!(reports.runs().len(), 1);
    links.iter().for_each(|link| link.end_outage());
    sleep(LEASE).await;
    assert_eq!(times_since_first(&reports)?, [Duration::ZERO, 2 * PERIOD]);
    Ok(())
}

/// Row of scheduled-jobs.md: Every host is down at a scheduled time
#[tokio::test(start_paused = true)]
async fn host_catches_up_on_the_latest_time() -> Result<()> {
    let (hosts, reports) = (hosts().await?, Reports::new([]));
    let runner = schedule_report(&hosts[0], reports.mailer(0))?;
    reports.ended(0).await?;
    shut_down(hosts[0].clone(), runner).await;

    sleep(2 * PERIOD + LEASE).await;
    reports.schedule_on(&hosts[1..])?;
    sleep(SECOND).await;
    assert_eq!(times_since_first(&reports)?, [Duration::ZERO, 2 * PERIOD]);
    Ok(())
}

/// Row of scheduled-jobs.md: Redis loses its data in a restart or a failover
#[tokio::test(start_paused = true)]
async fn job_without_a_record_waits_for_its_next_time() -> Result<()> {
    // The first backend only shows when a time comes.
    let (clock, reports) = (Reports::new([]), Reports::new([]));
    clock.schedule_on(&hosts().await?)?;
    let missed = clock.ended(0).await?.time;
    sleep(SECOND).await;
    reports.schedule_on(&hosts().await?)?;
    assert_eq!(reports.ended(0).await?.time, missed + PERIOD);
    Ok(())
}

/// Row of scheduled-jobs.md: A run outlasts its period
#[tokio::test(start_paused = true)]
async fn only_the_latest_time_follows_a_long_run() -> Result<()> {
    let reports = Reports::new([Takes(2 * PERIOD + LEASE)]);
    reports.schedule_on(&hosts().await?)?;
    let first = reports.ended(0).await?;
    assert!(first.has_succeeded && reports.runs().len() == 1);
    sleep(SECOND).await;
    assert_eq!(times_since_first(&reports)?, [Duration::ZERO, 2 * PERIOD]);
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn shutdown_waits_15_seconds_for_a_job_and_records_it() -> Result<()> {
    let (hosts, reports) = (hosts().await?, Reports::new([Takes(14 * SECOND)]));
    let mut runners = reports.schedule_on(&hosts)?;
    let host = reports.started(0).await?.host;
    shut_down(hosts[host].clone(), runners.remove(host)).await;
    assert!(reports.runs()[0].has_succeeded);
    sleep(2 * LEASE).await;
    assert_eq!(reports.runs().len(), 1);
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn other_host_repeats_a_job_that_outlasts_the_shutdown() -> Result<()> {
    let (hosts, reports) = (hosts().await?, Reports::new([Meets(Failure::WorkHangs)]));
    let mut runners = reports.schedule_on(&hosts)?;
    let (first, signalled) = (reports.started(0).await?, Instant::now());
    shut_down(hosts[first.host].clone(), runners.remove(first.host)).await;
    assert!((15..25).contains(&signalled.elapsed().as_secs()));
    let second = reports.ended(1).await?;
    assert!(second.has_succeeded && second.time == first.time);
    Ok(())
}

fn times_since_first(reports: &Reports) -> Result<Vec<Duration>> {
    let runs = reports.runs();
    runs.iter().map(|run| Ok(run.time.duration_since(runs[0].time)?)).collect()
}
