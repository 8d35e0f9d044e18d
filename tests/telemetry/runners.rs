//! The logs and the counter of job runners.

use std::future::ready;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use anyhow::anyhow;
use futures_util::FutureExt;
use lockwright::Client;
use support::logs;
use tokio::time::sleep;

use crate::{MILLI, Result, SECOND, lines_with};

const FAILURE: &str = "WARN lockwright::telemetry: message=the job has not completed";
const FIRST_TIME: &str = "INFO lockwright::telemetry: message=the job waits for its first time";
const YEAR_2000: u64 = 946_684_800;
const YEAR_2200: u64 = 7_258_118_400;

fn at(seconds: u64) -> SystemTime {
    UNIX_EPOCH + Duration::from_secs(seconds)
}

/// Returns a schedule of these Unix times, which must rise.
fn calendar(times: &'static [u64]) -> impl Fn(SystemTime) -> Option<SystemTime> {
    |after| times.iter().map(|it| at(*it)).find(|it| *it > after)
}

/// Returns the events at the levels that an application usually enables.
fn events() -> Vec<String> {
    let mut lines = logs::thread_lines();
    lines.retain(|line| ["INFO", "WARN", "ERROR"].iter().any(|level| line.starts_with(level)));
    lines
}

#[tokio::test(start_paused = true)]
async fn lasting_failure_is_logged_with_its_causes_every_ten_seconds() -> Result {
    let client = Client::connect("memory://").await?;
    let _logs = logs::collect();
    let error = || anyhow!("connection refused").context("cannot read the table");
    let _runner = client.lock("deploys").spawn_loop(SECOND, move |_| ready(Err(error())))?;
    sleep(25 * SECOND).await;
    let fields = r#"lock="deploys" failure=cannot read the table: connection refused"#;
    let line = |count| format!("{FAILURE}, and will be retried {fields} count={count}");
    assert_eq!(events(), [line(1), line(10), line(10)]);
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn panics_and_outages_are_logged() -> Result {
    let client = Client::connect("memory://").await?;
    let _logs = logs::collect();
    let job = |held: lockwright::Held| -> std::future::Ready<Result<bool>> {
        panic!("no table for {}", held.name())
    };
    let _runner = client.lock("a").spawn_loop(20 * SECOND, job)?;
    sleep(SECOND).await;
    client.faults()?.start_outage();
    sleep(35 * SECOND).await;
    let lines = lines_with(FAILURE);
    assert!(
        lines[0].contains("the job has panicked: no table for a"),
        "{lines:?}"
    );
    assert!(
        lines[1].contains("the lock backend is unavailable"),
        "{lines:?}"
    );
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn idle_runners_log_nothing_and_each_slot_is_logged_once() -> Result {
    let url = format!("memory://{}", fastrand::u64(..));
    let clients = [Client::connect(&url).await?, Client::connect(&url).await?];
    let _logs = logs::collect();
    for client in &clients {
        let _queue = client.fair_lock("a").spawn_loop(SECOND, |_| ready(anyhow::Ok(false)))?;
        let _schedule = client.lock("b").spawn_every(60 * SECOND, |_, _| ready(anyhow::Ok(())))?;
    }
    let success = r#"INFO lockwright::telemetry: message=the job has succeeded lock="b" slot=2"#;
    while lines_with(success).is_empty() {
        sleep(SECOND).await;
    }
    sleep(150 * SECOND).await;
    for client in clients {
        client.close().await;
    }
    assert_eq!(lines_with(success).len(), 3, "{:?}", events());
    assert_eq!(
        events(),
        [lines_with(FIRST_TIME), lines_with(success)].concat()
    );
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn new_or_moved_job_logs_its_first_time_once() -> Result {
    let client = Client::connect("memory://").await?;
    let records = [
        ("moved-earlier", YEAR_2000 + 1),
        ("moved-later", YEAR_2000 - 1),
        ("unchanged", YEAR_2000),
    ];
    for (name, completed) in records {
        client.lock(name).call_once(at(completed), |_| ready(anyhow::Ok(()))).await?;
    }
    let (_logs, job) = (logs::collect(), |_, _| ready(anyhow::Ok(())));
    for name in ["moved-earlier", "moved-later", "new", "unchanged"] {
        let _runner = client.lock(name).spawn_at(calendar(&[YEAR_2000, YEAR_2200]), job)?;
        sleep(60 * SECOND).await;
    }
    let _runner = client.lock("only-future").spawn_at(calendar(&[YEAR_2200]), job)?;
    sleep(60 * SECOND).await;
    let line = |name| format!("{FIRST_TIME} lock={name:?} slot=2200-01-01T00:00:00Z");
    assert_eq!(
        events(),
        ["moved-earlier", "moved-later", "new", "only-future"].map(line)
    );
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn schedule_without_a_next_time_is_logged_once() -> Result {
    let client = Client::connect("memory://").await?;
    let (_logs, job) = (logs::collect(), |_, _| ready(anyhow::Ok(())));
    let _runner = client.lock("a").spawn_at(calendar(&[YEAR_2000]), job)?;
    sleep(60 * SECOND).await;
    assert_eq!(events().len(), 1, "{:?}", events());
    assert_eq!(events(), lines_with("the schedule has no next time"));
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn overruns_and_a_record_in_the_future_are_throttled() -> Result {
    let client = Client::connect("memory://").await?;
    let tomorrow = UNIX_EPOCH.elapsed()?.as_millis() + 86_400_000;
    client.fenced("b:slot").set(1, &format!("completed {tomorrow}")).await?;
    let _logs = logs::collect();
    for name in ["a", "b"] {
        let job = |_, _| sleep(SECOND).map(anyhow::Ok);
        let _runner = client.lock(name).spawn_every(100 * MILLI, job)?;
    }
    sleep(25 * SECOND).await;
    assert_eq!(
        lines_with(r#"still running at its next time lock="a""#).len(),
        3
    );
    assert_eq!(
        lines_with("its last completed slot is in the future").len(),
        3
    );
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn job_that_close_ends_is_no_warning() -> Result {
    let client = Client::connect("memory://").await?;
    let _logs = logs::collect();
    let lock = client.lock("a");
    let _runner = lock.clone().spawn_loop(SECOND, move |_| {
        let write = lock.call_to_completion(async |_| anyhow::Ok(true));
        sleep(100 * MILLI).then(|()| write)
    })?;
    sleep(50 * MILLI).await;
    client.close().await;
    assert_eq!(events().len(), 1, "{:?}", events());
    assert_eq!(
        events(),
        lines_with("INFO lockwright::telemetry: message=the client is closing")
    );
    assert!(
        events()[0].ends_with("failure=the job could not acquire a lock"),
        "{:?}",
        events()
    );
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn close_says_that_it_waits_for_a_job() -> Result {
    let client = Client::connect("memory://").await?;
    let _logs = logs::collect();
    let job = |_| sleep(8 * SECOND).map(|()| anyhow::Ok(true));
    let _runner = client.lock("a").spawn_loop(SECOND, job)?;
    sleep(MILLI).await;
    client.close().await;
    assert_eq!(events().len(), 1, "{:?}", events());
    assert_eq!(events(), lines_with("closing: waiting for running jobs"));
    Ok(())
}

#[cfg(feature = "prometheus")]
#[tokio::test(start_paused = true)]
async fn counter_has_every_success_and_failure_but_no_idle_run() -> Result {
    let recorder = metrics_exporter_prometheus::PrometheusBuilder::new().build_recorder();
    let _installed = metrics::set_default_local_recorder(&recorder);
    let assert_counts = |succeeded: u32, failed: u32| {
        let text = recorder.handle().render();
        for (outcome, count) in [("succeeded", succeeded), ("failed", failed)] {
            let line = format!("lockwright_jobs_total{{outcome=\"{outcome}\"}} {count}\n");
            assert!(text.contains(&line), "{line}: {text}");
        }
    };
    let client = Client::connect("memory://").await?;
    assert!(!recorder.handle().render().contains("lockwright_jobs_total"));
    let mut results = vec![
        Ok(true),
        Err("a blip"),
        Err("a blip"),
        Err("a blip"),
        Ok(true),
    ];
    let job = move |_| ready(results.pop().unwrap_or(Ok(false)));
    let _queue = client.lock("a").spawn_loop(SECOND, job)?;
    assert_counts(0, 0);
    sleep(10 * SECOND).await;
    assert_counts(2, 3);

    let (sender, mut runs) = tokio::sync::mpsc::unbounded_channel();
    let schedule = client.lock("b").spawn_every(SECOND, move |_, _| ready(sender.send(())))?;
    runs.recv().await;
    schedule.stop().await;
    assert_counts(3, 3);
    Ok(())
}
