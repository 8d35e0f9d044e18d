//! The recipes for jobs.

use std::sync::atomic::{AtomicBool, AtomicU32, Ordering::SeqCst};
use std::sync::{Arc, Mutex};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use anyhow::{Result, bail};
use futures_util::future::{join_all, try_join_all};
use lockwright::{Client, Lock, LockError};
use tokio::time::{Instant, sleep, timeout};

use super::{Job, hosts};
use crate::scheduled_jobs::earlier::{back_up, report, sync};

extracted!("docs/recipes.md", run_urgent, run_bulk);
extracted!("src/locks/permits.rs", pool, set_pool_size);
extracted!("src/jobs/slot/time.rs", nightly_slot);

const MINUTE: Duration = Duration::from_secs(60);

/// Counts the jobs that have finished, each of which takes a minute.
#[derive(Clone, Default)]
struct Jobs {
    finished: Arc<AtomicU32>,
    is_running: Arc<AtomicBool>,
}

impl Jobs {
    fn job(&self) -> impl Job + use<> {
        let jobs = self.clone();
        async move {
            assert!(!jobs.is_running.swap(true, SeqCst), "two jobs overlap");
            sleep(MINUTE).await;
            jobs.is_running.store(false, SeqCst);
            jobs.finished.fetch_add(1, SeqCst);
            Ok(())
        }
    }

    fn finished(&self) -> u32 {
        self.finished.load(SeqCst)
    }
}

fn minute(number: u32) -> SystemTime {
    UNIX_EPOCH + number * MINUTE
}

#[tokio::test(start_paused = true)]
async fn overrun_leaves_no_backlog() -> Result<()> {
    let (hosts, ran) = (hosts().await?, Arc::new(Mutex::new(Vec::new())));
    let tick = async |host, number| {
        sleep(number * MINUTE).await;
        let ran = ran.clone();
        let job = async move {
            ran.lock().unwrap().push(number);
            sleep(if number == 1 {
                17 * MINUTE / 2
            } else {
                MINUTE / 2
            })
            .await;
            Ok(())
        };
        sync(host, minute(number), job).await
    };
    let ticks = (1..=11).flat_map(|number| hosts.iter().map(move |host| (host, number)));
    try_join_all(ticks.map(|(host, number)| tick(host, number))).await?;
    sync(&hosts[2], minute(11), async {
        bail!("a late host ran the slot again")
    })
    .await?;
    assert_eq!(*ran.lock().unwrap(), [1, 10, 11]);
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn failure_is_reported_once_and_not_retried() -> Result<()> {
    let (hosts, attempts) = (hosts().await?, Jobs::default());
    let job = || {
        let attempt = attempts.job();
        async {
            attempt.await?;
            bail!("card declined")
        }
    };
    for number in 1..=2 {
        let outcomes = join_all(hosts.iter().map(|host| report(host, minute(number), job()))).await;
        assert_eq!(
            outcomes.iter().filter(|outcome| outcome.is_err()).count(),
            1
        );
        assert_eq!(attempts.finished(), number);
    }
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn schedules_run_separately_and_never_overlap() -> Result<()> {
    let (hosts, jobs) = (hosts().await?, Jobs::default());
    let midnight = hosts.iter().flat_map(|host| {
        ["hourly", "daily"].map(|schedule| back_up(host, schedule, minute(24 * 60), jobs.job()))
    });
    try_join_all(midnight).await?;
    assert_eq!(jobs.finished(), 2);
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn runners_of_two_schedules_take_turns_at_a_third_lock() -> Result<()> {
    let (hosts, jobs) = (hosts().await?, Jobs::default());
    let (sender, mut runs) = tokio::sync::mpsc::unbounded_channel();
    for (host, name) in hosts.iter().zip(["backup:files", "backup:tables"]) {
        let (backup, jobs, sender) = (host.lock("backup"), jobs.clone(), sender.clone());
        let _runner = host.lock(name).spawn_every(3 * MINUTE, move |_, time| {
            let (backup, job, sender) = (backup.clone(), jobs.job(), sender.clone());
            async move {
                backup.call(|_| job).await?;
                anyhow::Ok(sender.send((time, Instant::now()))?)
            }
        })?;
    }
    let both = async { runs.recv().await.zip(runs.recv().await) };
    let ((first_time, first_end), (second_time, second_end)) =
        timeout(6 * MINUTE, both).await?.expect("two runs");
    assert_eq!(first_time, second_time);
    assert_eq!((second_end - first_end).as_secs(), 60);
    Ok(())
}

#[test]
fn morning_catch_up_leaves_the_coming_slot() -> Result<()> {
    let (last_night, tonight) = (minute(23 * 60), minute(47 * 60));
    assert_eq!(nightly_slot(minute(32 * 60))?, last_night);
    for tick in [tonight - Duration::from_secs(5), tonight, tonight + MINUTE] {
        assert_eq!(nightly_slot(tick)?, tonight);
    }
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn pool_is_resized_beside_running_jobs() -> Result<()> {
    let hosts = hosts().await?;
    let (old, new) = (pool(&hosts[0]), pool(&hosts[1]));
    let mut running = try_join_all((0..4).map(|_| old.lock())).await?;
    set_pool_size(&hosts[1], 6).await?;
    running.extend(try_join_all([old.lock(), new.lock()]).await?);
    assert!(new.try_lock().await?.is_none());

    set_pool_size(&hosts[1], 2).await?;
    try_join_all(running.drain(2..).map(|guard| guard.unlock())).await?;
    assert!(running.iter().all(|guard| guard.is_held()) && old.try_lock().await?.is_none());
    running.remove(0).unlock().await?;
    assert!(old.try_lock().await?.is_some());
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn urgent_job_waits_for_one_bulk_job() -> Result<()> {
    let (hosts, jobs) = (hosts().await?, Jobs::default());
    let backlog = try_join_all((0..20).map(|index| run_bulk(&hosts[index % 2], jobs.job())));
    let urgent = async {
        sleep(5 * MINUTE / 2).await;
        run_urgent(&hosts[2], jobs.job()).await?;
        assert_eq!(jobs.finished(), 4);
        Ok(())
    };
    tokio::try_join!(backlog, urgent)?;
    assert_eq!(jobs.finished(), 21);
    Ok(())
}
