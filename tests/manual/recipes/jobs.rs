//! The recipes for jobs.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering::SeqCst};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use anyhow::Result;
use futures_util::future::try_join_all;
use lockwright::{Client, Lock, LockError};
use tokio::time::{Instant, sleep, timeout};

use super::{Job, hosts};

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
