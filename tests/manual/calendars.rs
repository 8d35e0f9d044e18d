//! The cron schedule of `docs/scheduled-jobs.md`, and runners through both changes of daylight saving time.

use std::sync::{Arc, Mutex};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use anyhow::Result;
use jiff::Timestamp;
use lockwright::{Client, JobRunner, cron};
use tokio::time::{advance, sleep};

extracted!("docs/scheduled-jobs.md", schedule_nightly, send_report);

type Mailer = tokio::sync::mpsc::UnboundedSender<SystemTime>;

const MINUTE: Duration = Duration::from_secs(60);
const STEP: Duration = Duration::from_millis(10);

/// Noon on the days before the changes of 2027, which both happen at 01:00 UTC.
const SPRING: &str = "2027-03-27T12:00:00+01:00";
const AUTUMN: &str = "2027-10-30T12:00:00+02:00";

fn in_berlin(expression: &str) -> Result<impl Fn(SystemTime) -> Option<SystemTime> + use<>> {
    Ok(cron(expression, "Europe/Berlin")?)
}

/// In the hour that is repeated in autumn, this answers with a time from its first pass, as some
/// calendar libraries do.
fn ignoring_the_second_pass(
    expression: &str,
) -> Result<impl Fn(SystemTime) -> Option<SystemTime> + use<>> {
    let (next, hour) = (in_berlin(expression)?, 60 * MINUTE);
    let change = SystemTime::try_from("2027-10-31T01:00:00Z".parse::<Timestamp>()?)?;
    let second_pass = change..change + hour;
    Ok(move |after| {
        let time = next(after)?;
        Some(if second_pass.contains(&time) {
            time - hour
        } else {
            time
        })
    })
}

/// Runs three hosts from just after `start`, and returns the day and time of each run in UTC.
///
/// The runners follow the real date, so this moves the calendar to it by a constant offset.
async fn runs(
    next: impl Fn(SystemTime) -> Option<SystemTime> + Send + Sync + 'static,
    start: &str,
    minutes: u32,
) -> Result<Vec<String>> {
    let start = SystemTime::try_from(start.parse::<Timestamp>()?)? + Duration::from_secs(2);
    let now = runners_now().await?;
    let (next, runs) = (Arc::new(next), Arc::new(Mutex::new(Vec::new())));
    let url = format!("memory://{}", fastrand::u64(..));
    let mut clients = Vec::new();
    for _ in 0..3 {
        let (client, next, runs) = (Client::connect(&url).await?, next.clone(), runs.clone());
        let next = move |after| Some(shift(next(shift(after, now, start))?, start, now));
        let _runner = client.lock("report").spawn_at(next, move |_, time| {
            let time = Timestamp::try_from(shift(time, now, start)).unwrap();
            runs.lock().unwrap().push(time.strftime("%d %R").to_string());
            async { anyhow::Ok(()) }
        })?;
        clients.push(client);
    }
    pass(minutes).await;
    for client in clients {
        client.close().await;
    }
    Ok(runs.lock().unwrap().clone())
}

/// Moves `time` by as much as `to` differs from `from`.
fn shift(time: SystemTime, from: SystemTime, to: SystemTime) -> SystemTime {
    let since_epoch = |it: SystemTime| it.duration_since(UNIX_EPOCH).unwrap();
    time + since_epoch(to) - since_epoch(from)
}

async fn pass(minutes: u32) {
    // Each jump saves hundreds of passes of the clients' watchdogs.
    for _ in 0..minutes {
        advance(MINUTE - STEP).await;
        sleep(STEP).await;
    }
}

/// Returns the time on the clock that runners follow, which has advanced with tokio's.
async fn runners_now() -> Result<SystemTime> {
    let client = Client::connect("memory://").await?;
    let (sender, mut times) = tokio::sync::mpsc::unbounded_channel();
    let job = move |_, time| std::future::ready(sender.send(time));
    let _runner = client.lock("clock").spawn_every(Duration::from_secs(1), job)?;
    let time = times.recv().await.expect("a run");
    client.close().await;
    Ok(time)
}

#[tokio::test(start_paused = true)]
async fn nightly_job_keeps_its_local_time() -> Result<()> {
    let nightly = async |start| runs(in_berlin("30 3 * * *")?, start, 48 * 60).await;
    assert_eq!(nightly(SPRING).await?, ["28 01:30", "29 01:30"]);
    assert_eq!(nightly(AUTUMN).await?, ["31 02:30", "01 02:30"]);
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn job_in_the_changing_hour_runs_once_on_each_day() -> Result<()> {
    let nightly = async |start| runs(in_berlin("30 2 * * *")?, start, 48 * 60).await;
    assert_eq!(nightly(SPRING).await?, ["28 01:00", "29 00:30"]);
    assert_eq!(nightly(AUTUMN).await?, ["31 00:30", "01 01:30"]);
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn frequent_job_runs_through_the_repeated_hour() -> Result<()> {
    let runs = runs(in_berlin("30 * * * *")?, "2027-10-31T01:50:00+02:00", 170).await?;
    assert_eq!(runs, ["31 00:30", "31 01:30", "31 02:30"]);
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn host_can_start_in_the_repeated_hour() -> Result<()> {
    let start = "2027-10-31T02:10:00+01:00";
    let frequent = runs(in_berlin("*/15 * * * *")?, start, 25).await?;
    assert_eq!(frequent, ["31 01:15", "31 01:30"]);
    assert_eq!(
        runs(in_berlin("30 2 * * *")?, start, 25 * 60).await?,
        ["01 01:30"]
    );
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn calendar_that_answers_with_a_past_time_continues_after_the_repeated_hour() -> Result<()> {
    let next = || ignoring_the_second_pass("0,30 * * * *");
    let through = runs(next()?, "2027-10-31T01:50:00+02:00", 170).await?;
    assert_eq!(through, ["31 00:00", "31 00:30", "31 02:00", "31 02:30"]);
    let from_within = runs(next()?, "2027-10-31T02:10:00+01:00", 90).await?;
    assert_eq!(from_within, ["31 02:00", "31 02:30"]);
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn guide_runs_its_job_at_half_past_three_on_a_working_day_in_berlin() -> Result<()> {
    let (mailer, mut inbox) = tokio::sync::mpsc::unbounded_channel();
    let _runner = schedule_nightly(&Client::connect("memory://").await?, mailer)?;
    // The longest weekend has a day of 25 hours.
    pass(73 * 60 + 1).await;
    let time = Timestamp::try_from(inbox.try_recv()?)?;
    let berlin = jiff::tz::TimeZone::posix("CET-1CEST,M3.5.0,M10.5.0/3")?;
    let local = time.to_zoned_datetime(berlin).strftime("%u %T").to_string();
    assert!(
        (1..=5).any(|day| local == format!("{day} 03:30:00")),
        "{local}"
    );
    Ok(())
}
