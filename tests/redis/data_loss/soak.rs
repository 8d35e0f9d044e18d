//! Processes that use reentrant locks, a cache and a fair queue, while Redis keeps losing its data.
//!
//! A second server, the *witness*, has no faults. It stores the rows behind the cache, and a log in
//! which the processes note when their work begins and ends. The checks need only the log's order.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::ops::Range;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::future::{BoxFuture, FutureExt, join_all};
use lockwright::{Cache, Client, Held, Lock};
use support::resp::{Connection, Reply};
use support::server::Server;
use support::snapshot::Snapshot;
use support::time::with_timeout_after;
use support::worker::{self, Worker, report};
use tokio::time::{Instant, sleep};

use super::deployment::{Fault, VOLATILE_LRU};
use crate::harness::command;
use crate::{MILLI, Result};

const WORKER: &str = "data_loss::soak::three_jobs_survive_each_kind_of_fault";
/// A snapshot brings back holds that have ended, and they can block a lock for this long.
const LEASE: Duration = Duration::from_secs(8);
const TREES: u32 = 2;
const ROWS: u32 = 2;
/// Each of these must be done between any two faults.
const WORK: [&str; 4] = ["tree", "row", "queue", "hit"];

#[derive(Clone)]
struct Witness(Arc<Mutex<Connection>>);

/// Work under an exclusive lock. Its end is logged even if it is cancelled.
struct Section<'a> {
    witness: &'a Witness,
    held: &'a Held,
}

impl Witness {
    fn at(port: u16) -> Self {
        Self(Arc::new(Mutex::new(Connection::to(port))))
    }

    fn call(&self, command: &[&str]) -> Reply {
        self.0.lock().unwrap().ok(command)
    }

    fn log(&self, event: &str) {
        self.call(&["RPUSH", "log", event]);
    }

    fn log_error<T>(&self, result: std::result::Result<T, impl Display>) -> Option<T> {
        result.inspect_err(|error| self.log(&format!("error {error}"))).ok()
    }

    fn take_log(&self) -> Vec<String> {
        let events = self.call(&["LRANGE", "log", "0", "-1"]).strings();
        self.call(&["LTRIM", "log", &events.len().to_string(), "-1"]);
        events
    }

    fn version(&self, row: &str) -> i64 {
        self.call(&["INCRBY", row, "0"]).int()
    }

    fn enter<'a>(&'a self, held: &'a Held) -> Section<'a> {
        self.log(&format!("enter {} {}", held.name(), held.token()));
        Section {
            witness: self,
            held,
        }
    }
}

impl Drop for Section<'_> {
    fn drop(&mut self) {
        let Self { witness, held } = self;
        if !held.is_held() {
            witness.log(&format!("lost {} {}", held.name(), held.token()));
        }
        witness.log(&format!("leave {} {}", held.name(), held.token()));
    }
}

async fn pause(millis: Range<u32>) {
    sleep(fastrand::u32(millis) * MILLI).await;
}

/// Pauses for `slowdown` times `interval_ms`, on average.
async fn idle(slowdown: u32, interval_ms: u32) {
    pause(0..2 * slowdown * interval_ms).await;
}

/// Re-enters `lock` at each level. The work at the deepest one cannot be cancelled.
fn descend(lock: Lock, depth: u32) -> BoxFuture<'static, Result> {
    async move {
        pause(5..30).await;
        if depth > 0 {
            return lock.call(|_| descend(lock.clone(), depth - 1)).await;
        }
        // Some of it outlasts the wait after a restart.
        let millis = if fastrand::u32(..60) == 0 {
            4500..6000
        } else {
            20..200
        };
        lock.call_to_completion(|_| pause(millis).map(Ok)).await
    }
    .boxed()
}

async fn walk_trees(client: &Client, witness: &Witness, slowdown: u32) {
    loop {
        idle(slowdown, 600).await;
        let lock = client.lock(format!("tree:{}", fastrand::u32(..TREES)));
        let (inner, own) = (lock.clone(), witness.clone());
        let walk = async move |held: Held| {
            let _section = own.enter(&held);
            descend(inner, fastrand::u32(1..4)).await
        };
        witness.log_error(match fastrand::bool() {
            true => lock.call(walk).await,
            false => lock.call_to_completion(walk).await,
        });
    }
}

/// Reads in bursts. Between two of them, a cached value can go unused through several faults.
async fn read_rows(cache: &Cache<i64>, witness: &Witness, slowdown: u32) {
    loop {
        idle(slowdown, 100).await;
        let row = fastrand::u32(..ROWS).to_string();
        for _ in 0..fastrand::u32(1..12) {
            look_up(cache, witness, &row).await;
            pause(0..100).await;
        }
    }
}

async fn look_up(cache: &Cache<i64>, witness: &Witness, row: &str) {
    let (written, has_loaded) = (witness.version(row), AtomicBool::new(false));
    let load = async {
        has_loaded.store(true, Relaxed);
        let version = witness.version(row);
        pause(0..20).await;
        anyhow::Ok(version)
    };
    if let Some(version) = witness.log_error(cache.get(row, load).await) {
        let kind = if has_loaded.load(Relaxed) {
            "miss"
        } else {
            "hit"
        };
        witness.log(&format!("{kind} {row} {version} {written}"));
    }
}

async fn write_rows(cache: &Cache<i64>, witness: &Witness, slowdown: u32) {
    loop {
        idle(slowdown, 1200).await;
        let (row, own) = (fastrand::u32(..ROWS).to_string(), witness.clone());
        let lock = cache.write(&row);
        let write = async move |held: Held| {
            let _section = own.enter(&held);
            pause(0..100).await;
            own.call(&["INCR", &row]);
            pause(0..100).await;
            anyhow::Ok(())
        };
        witness.log_error(lock.call_to_completion(write).await);
    }
}

async fn run_process(config: &str) -> Result {
    let [url, port, slowdown] = config.split(' ').collect::<Vec<_>>()[..] else {
        panic!("unexpected configuration {config:?}");
    };
    let (witness, slowdown) = (Witness::at(port.parse()?), slowdown.parse()?);
    let client = Client::connect(url).lease(LEASE).await?;
    let (cache, own) = (client.cache("row", 100), witness.clone());
    let _runner = client.fair_lock("queue").spawn_loop(100 * MILLI, move |held| {
        let witness = own.clone();
        async move {
            let _section = witness.enter(&held);
            pause(100..600).await;
            anyhow::Ok(true)
        }
    })?;
    report("ready");
    let mut commands = worker::commands();
    tokio::select! {
        () = walk_trees(&client, &witness, slowdown) => {}
        () = write_rows(&cache, &witness, slowdown) => {}
        () = read_rows(&cache, &witness, slowdown) => {}
        _ = commands.recv() => {}
    }
    Ok(())
}

#[derive(Default)]
struct History {
    /// The latest fault.
    fault: String,
    /// The tokens of the work that is running under each lock.
    running: BTreeMap<String, Vec<i64>>,
    latest_tokens: BTreeMap<String, i64>,
    counts: BTreeMap<String, u64>,
    /// The kinds of work that have begun since the latest fault.
    recent_work: Vec<String>,
    errors: BTreeMap<String, u64>,
    violations: Vec<String>,
}

impl History {
    fn add(&mut self, event: &str) {
        let number = |text: &str| text.parse::<i64>().expect("a number");
        match event.split(' ').collect::<Vec<_>>()[..] {
            ["enter", lock, token] => self.on_entered(lock, number(token)),
            ["leave", lock, token] => {
                self.running.entry(lock.into()).or_default().retain(|it| *it != number(token));
            }
            ["lost", ..] => self.on_violation("lost hold", event),
            [kind @ ("hit" | "miss"), _, version, written] => {
                self.on_work(kind);
                if number(version) < number(written) {
                    self.on_violation("stale value", event);
                }
            }
            ["fault", _, kind] => {
                self.count(kind);
                self.fault = event.into();
                self.recent_work.clear();
            }
            ["error", ..] => *self.errors.entry(event.into()).or_default() += 1,
            _ => panic!("unexpected event {event:?}"),
        }
    }

    fn on_entered(&mut self, lock: &str, token: i64) {
        self.on_work(lock.split(':').next().expect("a name"));
        let running = self.running.entry(lock.into()).or_default();
        running.push(token);
        if running.len() > 1 {
            let details = format!("{lock} {running:?}");
            self.on_violation("overlap", &details);
        }
        let previous = self.latest_tokens.insert(lock.into(), token);
        if let Some(previous) = previous.filter(|it| *it >= token) {
            self.on_violation("falling token", &format!("{lock} {previous} {token}"));
        }
    }

    fn on_work(&mut self, kind: &str) {
        self.count(kind);
        self.recent_work.push(kind.into());
    }

    fn on_violation(&mut self, kind: &str, details: &str) {
        let violation = format!("{kind} after {}: {details}", self.fault);
        println!("{violation}");
        self.count(kind);
        self.violations.push(violation);
    }

    fn count(&mut self, what: &str) {
        *self.counts.entry(what.into()).or_default() += 1;
    }

    /// Reads the log until every kind of work has been done since the latest fault.
    async fn wait_for_work(&mut self, witness: &Witness) {
        with_timeout_after("every kind of work", LEASE, async {
            loop {
                sleep(100 * MILLI).await;
                witness.take_log().iter().for_each(|event| self.add(event));
                if WORK.iter().all(|kind| self.recent_work.iter().any(|it| it == kind)) {
                    break;
                }
            }
        })
        .await;
    }
}

/// `slowdown` stretches the pauses between jobs, so that many processes need little CPU time.
async fn soak(mut server: Server, processes: u32, slowdown: u32, faults: usize) -> Result {
    let seed = std::env::var("LOCKWRIGHT_SEED").map_or(Ok(fastrand::u64(..)), |it| it.parse())?;
    println!("LOCKWRIGHT_SEED={seed}");
    let mut random = fastrand::Rng::with_seed(seed);
    let mut faults = Vec::from_iter(Fault::ALL.into_iter().cycle().take(faults));
    random.shuffle(&mut faults);

    let witness_server = Server::start();
    let witness = Witness::at(witness_server.port());
    let config = format!("{} {} {slowdown}", server.url(), witness_server.port());
    let mut workers = Vec::from_iter((0..processes).map(|_| Worker::start(WORKER, &config)));
    join_all(workers.iter_mut().map(|it| it.wait_for("ready"))).await;

    let (mut history, started) = (History::default(), Instant::now());
    history.wait_for_work(&witness).await;
    let (mut snapshot, mut longest_wait) = (Snapshot::take(&server), Duration::ZERO);
    for (number, fault) in faults.into_iter().enumerate() {
        // Otherwise the snapshot is from before an earlier fault.
        if random.bool() {
            snapshot = Snapshot::take(&server);
        }
        sleep(random.u32(..700) * MILLI).await;
        match fault {
            Fault::Flush => drop(command(&server, ["FLUSHALL", "FLUSHDB"][random.usize(..2)])),
            Fault::Restart | Fault::OldSnapshot => {
                server.kill();
                sleep(random.u32(..300) * MILLI).await;
            }
        }
        witness.log(&format!("fault {number} {fault:?}"));
        match fault {
            Fault::Restart => server.restart(),
            Fault::OldSnapshot => snapshot.restart(&mut server),
            Fault::Flush => {}
        }
        let failed_at = Instant::now();
        history.wait_for_work(&witness).await;
        longest_wait = longest_wait.max(failed_at.elapsed());
        println!(
            "fault {number}, {fault:?}: all jobs run after {:.1?}",
            failed_at.elapsed()
        );
    }
    println!(
        "{processes} processes for {:.0?}, longest wait {longest_wait:.1?}: {:?}\nerrors: {:#?}",
        started.elapsed(),
        history.counts,
        history.errors,
    );
    assert_eq!(history.violations, [""; 0]);
    Ok(())
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn three_jobs_survive_each_kind_of_fault() -> Result {
    if let Some(config) = worker::config() {
        return run_process(&config).await;
    }
    soak(Server::start_with(&VOLATILE_LRU), 4, 1, 3).await
}

#[tokio::test]
#[ignore = "long: a quarter of an hour, and needs Redis"]
async fn three_jobs_survive_200_faults_nightly() -> Result {
    soak(Server::start(), 20, 20, 200).await
}
