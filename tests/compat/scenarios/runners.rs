// A schedule's runners of both builds share the job's lock, its record, and both keys `<name>:runner`.
// Included by `rolling_upgrade.rs`, which defines `first_build` and `second_build`.

use std::future::ready;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use anyhow::{Context, Result, anyhow};
use support::time::with_timeout;
use tokio::sync::{mpsc, oneshot};

/// Returns a calendar with one time, which is the next whole second after it is first asked.
fn calendar() -> impl Fn(SystemTime) -> Option<SystemTime> + Clone + Send + Sync + 'static {
    let time = Arc::new(OnceLock::new());
    let next_second =
        || UNIX_EPOCH + Duration::from_secs(UNIX_EPOCH.elapsed().unwrap().as_secs() + 1);
    move |after| Some(*time.get_or_init(next_second)).filter(|time| *time > after)
}

pub async fn run(url: &str, namespace: &str) -> Result<()> {
    let first = first_build::Client::connect(url).namespace(namespace).await?;
    let second = second_build::Client::connect(url).namespace(namespace).await?;
    let next = calendar();

    // Each run reports its time and its token, and waits for its result.
    let (start, mut started) = mpsc::unbounded_channel();
    let job = move |time: SystemTime, token: i64| {
        let (finish, finished) = oneshot::channel::<Result<()>>();
        let _ = start.send((time, token, finish));
        async { finished.await? }
    };
    let first_job = job.clone();
    let runner = first.lock("report").spawn_at(next.clone(), move |held, time| {
        first_job(time, held.token())
    })?;
    let (time, first_token, finish) =
        with_timeout("the first run", started.recv()).await.context("a run")?;

    for name in ["report", "report:runner"] {
        assert!(
            second.lock(name).try_lock().await?.is_none(),
            "{name} is free"
        );
    }
    let begun = format!("begun {}", time.duration_since(UNIX_EPOCH)?.as_millis());
    assert_eq!(second.fenced("report:runner").peek().await?, Some(begun));
    let stopped = runner.stop();
    let _ = finish.send(Err(anyhow!("the host is being replaced")));
    with_timeout("the first runner to stop", stopped).await;

    // This runner starts after the time, so only the stored value tells it that the run is due.
    let runner = second
        .lock("report")
        .spawn_at(next, move |held, time| job(time, held.token()))?;
    let (repeated, token, finish) =
        with_timeout("the retry", started.recv()).await.context("a run")?;
    assert_eq!(repeated, time);
    assert!(token > first_token, "the token fell");
    let stopped = runner.stop();
    let _ = finish.send(Ok(()));
    with_timeout("the second runner to stop", stopped).await;

    let again = first.lock("report").call_once(time, |_| ready(anyhow::Ok(())));
    assert_eq!(again.await?, None, "the time has run twice");
    Ok(())
}
