//! The runners: their times, their keys, their log fields and their counter.

use support::logs;
use tokio::sync::mpsc;

use super::*;
use crate::telemetry::{TELEMETRY, warning_with};

const HOUR: Duration = Duration::from_secs(3600);

/// Runs the hourly job `report` until its second attempt has succeeded. Returns that attempt's time.
async fn fail_once(client: &Client) -> TestResult<SystemTime> {
    let ((report, mut reports), mut attempts) = (mpsc::unbounded_channel(), 0);
    let runner = client.lock("report").spawn_every(HOUR, move |_, time| {
        attempts += 1;
        let _ = report.send(time);
        ready(if attempts == 1 {
            Err("no paper")
        } else {
            Ok(())
        })
    })?;
    reports.recv().await.ok_or("an attempt")?;
    let time = reports.recv().await.ok_or("a retry")?;
    runner.stop().await;
    Ok(time)
}

#[tokio::test(start_paused = true)]
async fn period_is_aligned_to_the_epoch_and_shares_the_record_of_call_once() -> TestResult {
    let client = connect("schedule").await?;
    let time = fail_once(&client).await?;
    let millis = time.duration_since(UNIX_EPOCH)?.as_millis();
    assert_eq!(millis % HOUR.as_millis(), 0);
    assert_eq!(
        client.fenced("report:runner").peek().await?,
        Some(format!("begun {millis}"))
    );
    assert_eq!(
        client.lock("report").call_once(time, |_| load(1)).await?,
        None
    );
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn loop_pauses_only_after_a_turn_without_work() -> TestResult {
    let (started, (report, mut reports)) = (tokio::time::Instant::now(), mpsc::unbounded_channel());
    let mut has_work = [true, false].into_iter();
    let runner = connect("loop").await?.fair_lock("jobs").spawn_loop(HOUR, move |_| {
        let _ = report.send(started.elapsed() >= HOUR);
        ready(TestResult::Ok(has_work.next().unwrap_or(false)))
    })?;
    for has_paused in [false, false, true] {
        assert_eq!(reports.recv().await, Some(has_paused));
    }
    runner.stop().await;
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn runs_keep_their_log_fields() -> TestResult {
    let _collecting = logs::collect();
    fail_once(&connect("logged-job").await?).await?;
    warning_with(&[TELEMETRY, r#" lock="report""#, " failure=", " count=1"]).await;
    let parts = ["INFO", TELEMETRY, r#" lock="report""#, " slot="];
    let lines = logs::thread_lines();
    assert!(
        lines.iter().any(|line| parts.iter().all(|it| line.contains(it))),
        "{lines:?}"
    );
    Ok(())
}

#[cfg(feature = "prometheus")]
#[tokio::test(start_paused = true)]
async fn runs_keep_their_metric() -> TestResult {
    let recorder = metrics_exporter_prometheus::PrometheusBuilder::new().build_recorder();
    let _installed = metrics::set_default_local_recorder(&recorder);
    fail_once(&connect("counted-job").await?).await?;
    let text = recorder.handle().render();
    for outcome in ["succeeded", "failed"] {
        let series = format!("lockwright_jobs_total{{outcome=\"{outcome}\"}} 1\n");
        assert!(text.contains(&series), "{text}");
    }
    Ok(())
}
