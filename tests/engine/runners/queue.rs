//! `spawn_loop`: hosts that take turns at a table of jobs.

use std::collections::VecDeque;
use std::future::ready;
use std::sync::atomic::{AtomicU32, Ordering::SeqCst};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use anyhow::ensure;
use lockwright::{JobRunner, Lock};
use tokio::time::{Instant, sleep};

use super::fleet::{Fleet, Host};
use crate::{MILLI, Result, SECOND};

const JOB_TIME: Duration = Duration::from_millis(100);

#[derive(Clone)]
struct Table(Arc<Mutex<Rows>>);

struct Rows {
    waiting: VecDeque<u32>,
    done: Vec<u32>,
    turns: u32,
    /// This job panics once.
    poisoned: Option<u32>,
}

impl Table {
    fn new(jobs: u32, poisoned: Option<u32>) -> Self {
        let (waiting, done) = ((0..jobs).collect(), Vec::new());
        Self(Arc::new(Mutex::new(Rows {
            waiting,
            done,
            turns: 0,
            poisoned,
        })))
    }

    fn rows(&self) -> std::sync::MutexGuard<'_, Rows> {
        self.0.lock().unwrap()
    }

    async fn run_oldest(self) -> Result<bool> {
        self.rows().turns += 1;
        let Some(id) = self.rows().waiting.front().copied() else {
            return Ok(false);
        };
        sleep(JOB_TIME).await;
        let is_poisoned = self.rows().poisoned.take_if(|it| *it == id).is_some();
        assert!(!is_poisoned, "a bug");
        let mut rows = self.rows();
        rows.waiting.pop_front();
        rows.done.push(id);
        Ok(true)
    }

    async fn host(&self, fleet: &Fleet) -> Result<Host> {
        let (client, table) = (fleet.client().await?, self.clone());
        let queue = client.fair_lock("job");
        let runner = queue.clone().spawn_loop(SECOND, move |_| {
            let run = table.clone().run_oldest();
            queue.call_to_completion(|_| run)
        })?;
        Ok(Host { client, runner })
    }
}

/// Starts a runner whose job has no work, or fails, and counts its runs.
fn count_runs(lock: &Lock, fails: bool) -> Result<(JobRunner, Arc<AtomicU32>)> {
    let runs = Arc::new(AtomicU32::new(0));
    let counter = runs.clone();
    let runner = lock.spawn_loop(SECOND, move |_| {
        counter.fetch_add(1, SeqCst);
        async move {
            ensure!(!fails, "no database");
            Ok(false)
        }
    })?;
    Ok((runner, runs))
}

#[tokio::test(start_paused = true)]
async fn each_job_runs_once_and_in_order_through_a_panic_and_a_deployment() -> Result {
    let (fleet, table) = (Fleet::new().await?, Table::new(40, Some(5)));
    let mut hosts = VecDeque::new();
    for number in 0..6 {
        hosts.push_back(table.host(&fleet).await?);
        if number >= 3 {
            sleep(950 * MILLI).await;
            hosts.pop_front().expect("an old host").shut_down().await;
        }
    }
    sleep(2 * SECOND).await;
    assert_eq!(table.rows().done, Vec::from_iter(0..40));
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn hosts_with_a_copied_loop_take_turns_with_runners() -> Result {
    let (fleet, table) = (Fleet::new().await?, Table::new(40, None));
    let _new = table.host(&fleet).await?;
    let (queue, mut own_jobs) = (fleet.client().await?.fair_lock("job"), 0);
    while queue.lock().await?.call_to_completion(|_| table.clone().run_oldest()).await? {
        own_jobs += 1;
    }
    assert_eq!((own_jobs, &table.rows().done), (20, &Vec::from_iter(0..40)));
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn other_callers_keep_their_place_and_a_sick_host_delays_no_one() -> Result {
    let (fleet, table) = (Fleet::new().await?, Table::new(60, None));
    let (_sick, failures) = count_runs(&fleet.client().await?.fair_lock("job"), true)?;
    let _hosts = [table.host(&fleet).await?, table.host(&fleet).await?];
    let started = Instant::now();
    sleep(1050 * MILLI).await;
    let before = table.rows().turns;
    let after = fleet
        .client()
        .await?
        .fair_lock("job")
        .with(async |_| table.rows().turns)
        .await?;
    assert_eq!(after - before, 1);
    tokio::time::sleep_until(started + 62 * JOB_TIME).await;
    assert_eq!(table.rows().done.len(), 60);
    assert!((5..=7).contains(&failures.load(SeqCst)));
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn host_pauses_without_the_lock_if_it_finds_no_work_or_fails() -> Result {
    for fails in [false, true] {
        let client = Fleet::new().await?.client().await?;
        let (runner, runs) = count_runs(&client.lock("job"), fails)?;
        sleep(9500 * MILLI).await;
        assert_eq!(runs.load(SeqCst), 10);
        assert!(client.inspect("*").await?.is_empty());
        runner.stop().await;
    }
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn wait_ignores_the_timeout_and_outlasts_an_outage() -> Result {
    let fleet = Fleet::new().await?;
    let client = fleet.client().await?;
    let guard = fleet.client().await?.lock("job").await?;
    let (_runner, runs) = count_runs(&client.lock("job").timeout(MILLI), false)?;
    sleep(2500 * MILLI).await;
    drop(guard);
    sleep(10 * MILLI).await;
    assert_eq!(runs.load(SeqCst), 1);
    client.faults()?.start_outage();
    sleep(60 * SECOND).await;
    client.faults()?.end_outage();
    sleep(3 * SECOND).await;
    assert!(runs.load(SeqCst) > 1);
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn fair_semaphore_gives_a_pool() -> Result {
    let (fleet, begun) = (Fleet::new().await?, Arc::new(AtomicU32::new(0)));
    for _ in 0..5 {
        let (pool, begun) = (
            fleet.client().await?.semaphore("job", 2).fair(),
            begun.clone(),
        );
        let _runner = pool.spawn_loop(SECOND, move |_| {
            begun.fetch_add(1, SeqCst);
            async {
                sleep(SECOND).await;
                anyhow::Ok(true)
            }
        })?;
    }
    sleep(9500 * MILLI).await;
    assert_eq!(begun.load(SeqCst), 20);
    Ok(())
}

#[tokio::test]
async fn endless_backlog_lets_other_tasks_run() -> Result {
    let client = lockwright::Client::connect("memory://").keep_free().await?;
    let runner = client.lock("job").spawn_loop(SECOND, |_| ready(anyhow::Ok(true)))?;
    sleep(MILLI).await;
    runner.stop().await;
    assert!(client.lock("job").try_lock().await?.is_some());
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn finished_run_keeps_its_result_if_the_lock_was_lost() -> Result {
    let (client, runs) = (
        lockwright::Client::connect("memory://").await?,
        Arc::new(AtomicU32::new(0)),
    );
    let (faults, counted) = (client.faults()?, runs.clone());
    let _runner = client.lock("job").spawn_loop(60 * SECOND, move |_| {
        let is_first = counted.fetch_add(1, SeqCst) == 0;
        ready(anyhow::Ok(is_first && faults.lose_lock("job")))
    })?;
    sleep(SECOND).await;
    assert_eq!(runs.load(SeqCst), 2, "it has paused as after a failure");
    Ok(())
}

/// The job of a pool writes under a lock of its own, because a semaphore is not reentrant.
#[tokio::test(start_paused = true)]
async fn long_job_of_a_pool_ends_between_two_writes() -> Result {
    let client = lockwright::Client::connect("memory://").await?;
    let (item, writes) = (client.lock("item"), Arc::new(AtomicU32::new(0)));
    let counted = writes.clone();
    let runner = client.semaphore("pool", 1).fair().spawn_loop(SECOND, move |_| {
        let (item, counted) = (item.clone(), counted.clone());
        async move {
            for _ in 0..10 {
                let counted = counted.clone();
                let write = async move {
                    sleep(2 * SECOND).await;
                    anyhow::Ok(counted.fetch_add(1, SeqCst))
                };
                item.call_to_completion(|_| write).await?;
            }
            anyhow::Ok(true)
        }
    })?;
    sleep(2 * SECOND).await;
    assert!(tokio::time::timeout(SECOND, runner.stop()).await.is_err());
    client.close().await;
    sleep(60 * SECOND).await;
    assert_eq!(writes.load(SeqCst), 2);
    Ok(())
}
