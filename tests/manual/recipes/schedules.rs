//! The recipes for runners: a run at start-up, a deadline and a limit on attempts.

use std::future::{pending, ready};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use anyhow::{Result, bail};
use futures_util::future::try_join_all;
use lockwright::{Client, Held, JobRunner, Lock};
use tokio::sync::mpsc::{UnboundedReceiver, unbounded_channel};
use tokio::time::{sleep, timeout};

use super::hosts;

extracted!("docs/recipes.md", run_latest, is_too_late, may_attempt);

const MINUTE: Duration = Duration::from_secs(60);
const HOUR: Duration = Duration::from_secs(3600);
const DAY: Duration = Duration::from_secs(24 * 3600);

/// Returns a whole second, on the real clock that the recipes read.
fn ago(time: Duration) -> Result<SystemTime> {
    Ok(UNIX_EPOCH + Duration::from_secs(UNIX_EPOCH.elapsed()?.as_secs()) - time)
}

/// Returns a schedule of these times, which must rise.
fn calendar(times: Vec<SystemTime>) -> impl Fn(SystemTime) -> Option<SystemTime> + Clone {
    move |after| times.iter().copied().find(|it| *it > after)
}

fn received<T>(runs: &mut UnboundedReceiver<T>) -> Vec<T> {
    std::iter::from_fn(|| runs.try_recv().ok()).collect()
}

#[tokio::test(start_paused = true)]
async fn new_job_runs_its_latest_time_once_at_start_up() -> Result<()> {
    let (hosts, latest) = (hosts().await?, ago(9 * HOUR)?);
    let next = calendar(vec![latest - DAY, latest, latest + DAY]);
    let (sender, mut runs) = unbounded_channel();
    let start = async |host: &Client| {
        let (lock, sender) = (host.lock("report"), sender.clone());
        let job = move |time| ready(sender.send(time).map_err(anyhow::Error::from));
        let scheduled = job.clone();
        let _runner = lock.spawn_at(next.clone(), move |_, time| scheduled(time))?;
        run_latest(&lock, &next, job).await
    };
    try_join_all(hosts[..2].iter().map(start)).await?;
    start(&hosts[2]).await?;
    sleep(MINUTE).await;
    assert_eq!(received(&mut runs), [latest]);
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn edited_schedule_runs_at_its_deployment_only_within_the_deadline() -> Result<()> {
    for (delay, is_run) in [(2 * HOUR, false), (MINUTE, true)] {
        let (host, added) = (hosts().await?.remove(0), ago(delay)?);
        let (lock, (sender, mut runs)) = (host.lock("report"), unbounded_channel());
        lock.call_once(added - DAY, |_| ready(anyhow::Ok(()))).await?;
        let edited = calendar(vec![added - DAY, added, added + DAY]);
        let job = move |_, time| ready(sender.send((time, !is_too_late(time))));
        let _runner = lock.spawn_at(edited, job)?;
        sleep(MINUTE).await;
        assert_eq!(received(&mut runs), [(added, is_run)]);
    }
    Ok(())
}

/// Runs `work` every ten minutes, with a limit of three attempts.
fn spawn_limited<F>(
    host: &Client,
    work: impl Fn(SystemTime) -> F + Clone + Send + 'static,
) -> Result<JobRunner>
where
    F: Future<Output = Result<()>> + Send,
{
    let client = host.clone();
    Ok(
        host.lock("report").spawn_every(10 * MINUTE, move |held, time| {
            let (client, work) = (client.clone(), work.clone());
            async move {
                match may_attempt(&client, &held, time, 3).await? {
                    true => work(time).await,
                    false => Ok(()),
                }
            }
        })?,
    )
}

#[tokio::test(start_paused = true)]
async fn failing_job_has_three_attempts_at_each_time() -> Result<()> {
    let (hosts, (sender, mut attempts)) = (hosts().await?, unbounded_channel());
    for host in &hosts {
        let sender = sender.clone();
        let _runner = spawn_limited(host, move |time| {
            let sent = sender.send(time);
            async move {
                sent?;
                bail!("the mail server is down")
            }
        })?;
    }
    let first = timeout(HOUR, attempts.recv()).await?.expect("an attempt");
    sleep(15 * MINUTE).await;
    let second = first + 10 * MINUTE;
    assert_eq!(
        received(&mut attempts),
        [first, first, second, second, second]
    );
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn job_that_kills_its_host_kills_only_three() -> Result<()> {
    let url = format!("memory://{}", fastrand::u64(..));
    let (sender, mut deaths) = unbounded_channel();
    for _ in 0..5 {
        let (host, sender) = (Client::connect(&url).await?, sender.clone());
        let mortal = host.clone();
        let _runner = spawn_limited(&host, move |time| {
            let (mortal, sent) = (mortal.clone(), sender.send(time));
            async move {
                sent?;
                mortal.faults()?.start_outage();
                pending().await
            }
        })?;
    }
    let time = timeout(HOUR, deaths.recv()).await?.expect("an attempt");
    sleep(9 * MINUTE).await;
    assert_eq!(received(&mut deaths), [time, time]);
    let lock = Client::connect(&url).await?.lock("report");
    assert_eq!(lock.call_once(time, |_| ready(anyhow::Ok(()))).await?, None);
    Ok(())
}
