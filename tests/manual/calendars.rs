//! The cron schedule in the rustdoc of `spawn_at`, through both changes of daylight saving time, and
//! that of `docs/scheduled-jobs.md`.

use std::sync::{Arc, Mutex};
use std::time::{Duration, SystemTime};

use anyhow::Result;
use chrono::{DateTime, Utc};
use chrono_tz::Europe::Berlin;
use lockwright::{Client, JobRunner};
use tokio::time::{advance, sleep};

extracted!("src/jobs/runner/methods.rs", in_berlin);

extracted!("docs/scheduled-jobs.md", schedule_nightly, send_report);

type Mailer = tokio::sync::mpsc::UnboundedSender<SystemTime>;

const MINUTE: Duration = Duration::from_secs(60);
const STEP: Duration = Duration::from_millis(10);

/// Noon on the days before the changes of 2027.
const SPRING: &str = "2027-03-27T12:00:00+01:00";
const AUTUMN: &str = "2027-10-30T12:00:00+02:00";

/// Runs three hosts from just after `start`, and returns the local time of each run.
///
/// The runners follow the real date, so this moves the calendar to it by a constant offset.
async fn runs(expression: &str, start: &str, minutes: u32) -> Result<Vec<String>> {
    let offset = DateTime::parse_from_rfc3339(start)?.timestamp() + 2 - runners_now().await?;
    let shift = move |time: SystemTime, sign: i64| {
        DateTime::<Utc>::from(time) + chrono::TimeDelta::seconds(sign * offset)
    };
    let (url, runs) = (
        format!("memory://{}", fastrand::u64(..)),
        Arc::new(Mutex::new(Vec::new())),
    );
    let mut clients = Vec::new();
    for _ in 0..3 {
        let (client, next, runs) = (
            Client::connect(&url).await?,
            in_berlin(expression)?,
            runs.clone(),
        );
        let next = move |after| Some(shift(next(shift(after, 1).into())?, -1).into());
        let _runner = client.lock("report").spawn_at(next, move |_, time| {
            let local = shift(time, 1).with_timezone(&Berlin);
            runs.lock().unwrap().push(local.format("%d %H:%M %Z").to_string());
            async { anyhow::Ok(()) }
        })?;
        clients.push(client);
    }
    // Each jump saves hundreds of passes of the clients' watchdogs.
    for _ in 0..minutes {
        advance(MINUTE - STEP).await;
        sleep(STEP).await;
    }
    for client in clients {
        client.close().await;
    }
    Ok(runs.lock().unwrap().clone())
}

/// Returns the Unix time on the clock that runners follow, which has advanced with tokio's.
async fn runners_now() -> Result<i64> {
    let client = Client::connect("memory://").await?;
    let (sender, mut times) = tokio::sync::mpsc::unbounded_channel();
    let job = move |_, time| std::future::ready(sender.send(time));
    let _runner = client.lock("clock").spawn_every(Duration::from_secs(1), job)?;
    let time = times.recv().await.expect("a run");
    client.close().await;
    Ok(DateTime::<Utc>::from(time).timestamp())
}

#[tokio::test(start_paused = true)]
async fn nightly_job_keeps_its_local_time() -> Result<()> {
    let nightly = |start| runs("0 30 3 * * *", start, 48 * 60);
    assert_eq!(nightly(SPRING).await?, ["28 03:30 CEST", "29 03:30 CEST"]);
    assert_eq!(nightly(AUTUMN).await?, ["31 03:30 CET", "01 03:30 CET"]);
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn job_in_the_changing_hour_is_skipped_in_spring_and_runs_once_in_autumn() -> Result<()> {
    let nightly = |start| runs("0 30 2 * * *", start, 48 * 60);
    assert_eq!(nightly(SPRING).await?, ["29 02:30 CEST"]);
    assert_eq!(nightly(AUTUMN).await?, ["31 02:30 CEST", "01 02:30 CET"]);
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn frequent_job_continues_after_the_repeated_hour() -> Result<()> {
    let runs = runs("0 0,30 * * * *", "2027-10-31T01:50:00+02:00", 170).await?;
    assert_eq!(
        runs,
        [
            "31 02:00 CEST",
            "31 02:30 CEST",
            "31 03:00 CET",
            "31 03:30 CET"
        ]
    );
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn guide_runs_its_job_at_half_past_three_in_berlin() -> Result<()> {
    let (mailer, mut inbox) = tokio::sync::mpsc::unbounded_channel();
    let _runner = schedule_nightly(&Client::connect("memory://").await?, mailer)?;
    // The longest day has 25 hours.
    for _ in 0..25 * 60 + 1 {
        advance(MINUTE - STEP).await;
        sleep(STEP).await;
    }
    let local = DateTime::<Utc>::from(inbox.try_recv()?).with_timezone(&Berlin);
    assert_eq!(local.format("%T").to_string(), "03:30:00");
    Ok(())
}

/// `cron` answers with a time in the past then.
#[tokio::test(start_paused = true)]
async fn host_can_start_in_the_repeated_hour() -> Result<()> {
    let start = "2027-10-31T02:10:00+01:00";
    assert_eq!(
        runs("0 */15 * * * *", start, 70).await?,
        ["31 03:00 CET", "31 03:15 CET"]
    );
    assert_eq!(
        runs("0 30 2 * * *", start, 25 * 60).await?,
        ["01 02:30 CET"]
    );
    Ok(())
}
