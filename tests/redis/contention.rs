//! Eight processes contend for multi-locks and weighted permits, while an external resource checks
//! exclusion and token order.
//!
//! Set `LOCKWRIGHT_CONTENTION_SECONDS=60` for a longer run.

use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::time::Duration;

use client_support::clients::wait_until_no_locks;
use futures_util::future::try_join_all;
use lockwright::Client;
use support::cluster::Cluster;
use support::fence::{Fence, Writer};
use support::progress::count_reaches;
use support::server::Server;
use support::time::with_timeout;
use support::worker::{self, Worker};
use tokio::runtime::Runtime;
use tokio::time::sleep;

use crate::{MILLI, Result};

/// The lease of the workers that will be killed. On a busy machine, they can also lose a lock.
const DOOMED_LEASE: Duration = Duration::from_secs(3);

const WORKERS: usize = 8;
const DOOMED_WORKERS: usize = 3;

const NAMES: [&str; 10] = ["0", "1", "2", "3", "4", "5", "6", "7", "8", "9"];

const PERMITS: u32 = 4;

#[test]
#[ignore = "needs Redis"]
fn processes_respect_locks_and_permit_limits() -> Result {
    let runtime = Runtime::new()?;
    match worker::config() {
        Some(config) => runtime.block_on(run_worker(&config)),
        None => runtime.block_on(async {
            run_on_cluster_with_clock_skew().await?;
            run_with_worker_crashes().await
        }),
    }
}

async fn run_on_cluster_with_clock_skew() -> Result {
    let cluster = Cluster::start(3, 0).await;
    // Simulate earlier use of each name on a node whose clock was up to an hour ahead.
    let now = std::time::UNIX_EPOCH.elapsed()?.as_micros() as u64;
    for name in NAMES {
        let token = (now + fastrand::u64(..3_600_000_000)).to_string();
        let set_token = ["HSET", &format!("lockwright:{{{name}}}"), "token", &token];
        // Only the slot's owner accepts the write. The other nodes reply with a redirect.
        cluster.nodes.iter().for_each(|node| drop(node.connection().call(&set_token)));
    }
    let pool = WorkerPool::new(cluster.url(), 0);
    pool.assert_all_progress().await;
    sleep(run_duration()).await;
    pool.assert_all_progress().await;
    pool.finish().await
}

async fn run_with_worker_crashes() -> Result {
    let server = Server::start();
    let mut pool = WorkerPool::new(server.url(), DOOMED_WORKERS);
    pool.assert_all_progress().await;
    sleep(run_duration()).await;
    for is_doomed in [true, false] {
        pool.assert_all_progress().await;
        for worker_id in 0..DOOMED_WORKERS {
            pool.workers[worker_id] = pool.worker(worker_id, is_doomed); // dropping the old worker kills it
        }
    }
    pool.assert_all_progress().await;
    pool.finish().await
}

fn run_duration() -> Duration {
    let seconds = std::env::var("LOCKWRIGHT_CONTENTION_SECONDS")
        .map_or(3, |text| text.parse().expect("a number"));
    Duration::from_secs(seconds)
}

struct WorkerPool {
    url: String,
    fence: Fence,
    workers: Vec<Worker>,
}

impl WorkerPool {
    fn new(url: String, doomed_workers: usize) -> Self {
        let mut pool = Self {
            url,
            fence: Fence::start(),
            workers: Vec::new(),
        };
        pool.workers = (0..WORKERS)
            .map(|worker_id| pool.worker(worker_id, worker_id < doomed_workers))
            .collect();
        pool
    }

    fn worker(&self, worker_id: usize, is_doomed: bool) -> Worker {
        Worker::start(
            "contention::processes_respect_locks_and_permit_limits",
            &format!("{} {} {worker_id} {is_doomed}", self.url, self.fence.port()),
        )
    }

    /// Returns each worker's multi-lock and semaphore acquisition counts.
    fn acquisitions(&self) -> Vec<u64> {
        let tasks = (0..WORKERS).flat_map(|worker_id| {
            ["names", "permits"].map(|kind| format!("{kind} of {worker_id}"))
        });
        let cells = tasks.map(|task| self.fence.cell(&task));
        cells.map(|cell| cell.accepted + cell.refused).collect()
    }

    async fn assert_all_progress(&self) {
        let before = self.acquisitions();
        // Each task must acquire twice: the first acquire may have been under way.
        let steps = async || {
            let counts = self.acquisitions().into_iter().zip(&before);
            counts.map(|(now, before)| (now - before).min(2) as usize).sum()
        };
        count_reaches("every task to make progress", 2 * before.len(), steps).await;
    }

    async fn finish(mut self) -> Result {
        self.workers.iter_mut().for_each(|worker| worker.send("end"));
        for worker in &mut self.workers {
            worker.wait_for("done").await;
        }
        let client = Client::connect(&self.url).await?;
        // Entries left by crashed workers are removed by the next acquire.
        let all = [
            client.lock_all(NAMES),
            client.semaphore("permits", PERMITS).weight(PERMITS),
        ];
        with_timeout(
            "all names and permits",
            try_join_all(all.map(|lock| lock.lock())),
        )
        .await?;
        wait_until_no_locks(&client).await;
        println!("acquisitions per task: {:?}", self.acquisitions());
        Ok(())
    }
}

/// The main loop of a worker process: contends until the parent sends a command.
async fn run_worker(config: &str) -> Result {
    let [url, fence, worker_id, is_doomed] = config.split(' ').collect::<Vec<_>>()[..] else {
        panic!("{config}")
    };
    let is_doomed: bool = is_doomed.parse()?;
    let connect = Client::connect(url);
    let client = if is_doomed {
        connect.lease(DOOMED_LEASE)
    } else {
        connect
    }
    .await?;
    let (mut names, mut permits) = (Writer::to(fence.parse()?), Writer::to(fence.parse()?));
    let stop = AtomicBool::new(false);
    let finish = async {
        worker::commands().recv().await;
        stop.store(true, SeqCst);
        Ok(())
    };
    tokio::try_join!(
        contend_for_names(&client, &mut names, worker_id, is_doomed, &stop),
        contend_for_permits(&client, &mut permits, worker_id, is_doomed, &stop),
        finish
    )?;
    client.close().await;
    worker::report("done");
    Ok(())
}

/// Returns how many permits a worker registers with the resource. A doomed one only checks for
/// other holders, because it could still be registered after its lease has expired.
fn registered(permits: u32, is_doomed: bool) -> i64 {
    if is_doomed { 0 } else { permits.into() }
}

async fn contend_for_names(
    client: &Client,
    fence: &mut Writer,
    worker_id: &str,
    is_doomed: bool,
    stop: &AtomicBool,
) -> Result {
    for round in (0..).take_while(|_| !stop.load(SeqCst)) {
        let mut names = NAMES;
        fastrand::shuffle(&mut names);
        let guard = client.lock_all(names[..3].to_vec()).await?;
        let token = guard.token().try_into()?;
        let entered = registered(1, is_doomed);
        for name in &names[..3] {
            let others = fence.enter(name, entered) - entered;
            let is_larger = fence.write(name, token - 1) && fence.write(name, token);
            if !is_doomed || guard.is_held() {
                assert_eq!(others, 0, "mutual exclusion violated on {name}");
                assert!(is_larger, "token {token} did not increase on {name}");
            }
        }
        sleep(MILLI.mul_f64(fastrand::f64())).await;
        for name in &names[..3] {
            fence.enter(name, -entered);
        }
        assert!(guard.unlock().await.is_ok() || is_doomed, "lost the names");
        fence.write(&format!("names of {worker_id}"), round);
    }
    Ok(())
}

async fn contend_for_permits(
    client: &Client,
    fence: &mut Writer,
    worker_id: &str,
    is_doomed: bool,
    stop: &AtomicBool,
) -> Result {
    for round in (0..).take_while(|_| !stop.load(SeqCst)) {
        let permits = fastrand::u32(1..=PERMITS);
        let guard = client.semaphore("permits", PERMITS).weight(permits).await?;
        let entered = registered(permits, is_doomed);
        let in_use = fence.enter("permits", entered) - entered + i64::from(permits);
        if !is_doomed || guard.is_held() {
            assert!(
                in_use <= PERMITS.into(),
                "{in_use} of {PERMITS} permits are in use"
            );
        }
        sleep(MILLI.mul_f64(fastrand::f64())).await;
        fence.enter("permits", -entered);
        assert!(
            guard.unlock().await.is_ok() || is_doomed,
            "lost the permits"
        );
        fence.write(&format!("permits of {worker_id}"), round);
    }
    Ok(())
}
