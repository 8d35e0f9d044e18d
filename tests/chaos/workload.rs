//! A worker process: several tasks that run random operations, and one that the supervisor directs.

use std::time::{Duration, UNIX_EPOCH};

use fastrand::Rng;
use futures_util::future::try_join_all;
use lockwright::{Cache, Client, Guard, LoadError, Lock, LockError};
use serde::{Deserialize, Serialize};
use support::worker;
use tokio::time::{sleep, timeout};

use crate::history::{Actor, CachedRead, CompletedSlot, Hold, Mode, Timestamp, now};
use crate::resource::Connection;
use crate::{LEASE, MILLI, TASKS, WORKERS};

const NAMES: [&str; 4] = ["a", "b", "c", "d"];

pub const CACHE: &str = "cache";

const CACHE_KEYS: [&str; 3] = ["x", "y", "z"];

const SEMAPHORE: &str = "permits";

const PERMITS: u32 = 2;

/// The lock that the directed tasks hand off during each fault.
pub const DIRECTED_LOCK: &str = "directed";

pub const DIRECTED_TASK: usize = TASKS;

/// Keeps acquiring a lock that no other task uses, to show when the worker can get locks at all.
pub const PROBE_TASK: usize = TASKS + 1;

/// A key that is used only on the supervisor's command, so that a stale value stays.
const QUIET_KEY: &str = "quiet";

pub const QUIET_LOCK: &str = "cache:quiet";

const JOB: &str = "job";

/// What the workload is tuned for.
#[derive(Clone, Copy, PartialEq, Serialize, Deserialize)]
pub enum Pace {
    /// As many handoffs as possible.
    Handoffs,
    /// Light enough for many deployments side by side. It adds the probe, the quiet key and a job.
    Partitions,
}

/// The operations that a backend supports.
#[derive(Clone, Copy, Serialize, Deserialize)]
pub struct Workload {
    pub has_semaphores: bool,
    pub has_caches: bool,
    pub has_slots: bool,
    /// Whether plain, fair and read/write locks of the same name exclude each other.
    pub mixes_kinds: bool,
}

impl Workload {
    pub const FULL: Self = Self {
        has_semaphores: true,
        has_caches: true,
        has_slots: true,
        mixes_kinds: true,
    };
}

#[derive(Serialize, Deserialize)]
pub struct WorkerConfig {
    pub index: usize,
    pub url: String,
    pub resource_port: u16,
    pub workload: Workload,
    pub pace: Pace,
    pub seed: u64,
}

/// Runs until the supervisor sends `end`. `hold` starts the directed task, and `release` stops it.
/// `read` and `write` access the quiet key once, and `memory` reports the size of the process.
pub async fn run_worker(config: WorkerConfig) {
    // The directed task has its own connection, so other tasks' stalled requests cannot delay it.
    let (client, directed_client) = tokio::join!(connect(&config.url), connect(&config.url));
    let cache = client.cache(CACHE, CACHE_KEYS.len() + 1);
    let task = |index| Task::new(&config, index, &client);
    let writers = (0..TASKS).map(|index| tokio::spawn(task(index).run_random()));
    // A task of its own, so that it keeps reading while the others wait for locks.
    let reader = config
        .workload
        .has_caches
        .then(|| tokio::spawn(task(0).read_cache(cache.clone())));
    let is_partitioned = config.pace == Pace::Partitions;
    let probe = is_partitioned.then(|| tokio::spawn(task(PROBE_TASK).probe()));
    let has_job = is_partitioned && config.workload.has_slots;
    let job = has_job.then(|| tokio::spawn(task(0).run_job()));
    let mut tasks = try_join_all(writers.chain(reader).chain(probe).chain(job));
    let mut directed = Task::new(&config, DIRECTED_TASK, &directed_client);
    let mut commands = worker::commands();
    let mut should_hold = false;
    loop {
        tokio::select! {
            command = commands.recv() => match command.as_deref() {
                Some("hold") => should_hold = true,
                Some("release") => should_hold = false,
                Some("write") => drop(tokio::spawn(task(PROBE_TASK + 1).write_quiet_key())),
                Some("read") => drop(tokio::spawn(task(0).read_quiet_key(cache.clone()))),
                Some("memory") => report_memory(),
                _ => break,
            },
            () = directed.hold_until_lost(), if should_hold => {}
            result = &mut tasks => panic!("the tasks ended early: {result:?}"),
        }
    }
    tokio::join!(client.close(), directed_client.close());
    tasks.await.expect("no task panics");
    worker::report("done");
}

fn report_memory() {
    let status = std::fs::read_to_string("/proc/self/status").expect("read the process status");
    let resident = status.lines().find_map(|line| line.strip_prefix("RssAnon:"));
    worker::report(&format!("memory {}", resident.expect("a size")));
}

fn probe_lock(worker: usize) -> String {
    format!("probe-{worker}")
}

/// Returns the names that must be on the shard that is partitioned.
pub fn staged_names() -> impl Iterator<Item = String> {
    let names = [DIRECTED_LOCK, QUIET_LOCK, JOB].map(str::to_owned);
    names
        .into_iter()
        .chain([format!("{JOB}:slot")])
        .chain((0..WORKERS).map(probe_lock))
}

/// Retries, because the backend may still be starting or recovering.
pub async fn connect(url: &str) -> Client {
    loop {
        match Client::connect(url).lease(LEASE).await {
            Ok(client) => return client,
            Err(error) => eprintln!("retrying: {error}"),
        }
        sleep(500 * MILLI).await;
    }
}

/// Returns a lock for every name in use, of the kind that it has if kinds are not mixed.
pub fn all_locks(client: &Client, workload: Workload) -> Vec<Lock> {
    let [first, second, fair, read_write] = NAMES;
    let mut locks = vec![
        client.lock(first),
        client.lock(second),
        client.fair_lock(fair),
        client.rw_lock(read_write).write(),
        client.fair_lock(DIRECTED_LOCK),
    ];
    if workload.has_semaphores {
        locks.push(client.semaphore(SEMAPHORE, PERMITS));
    }
    locks.extend(CACHE_KEYS.map(|key| client.rw_lock(format!("{CACHE}:{key}")).write()));
    locks
}

struct Operation {
    lock: Lock,
    mode: Mode,
    /// The names of a `lock_all`. Any other guard has only the name that it reports.
    names: Option<Vec<String>>,
}

struct Task {
    actor: Actor,
    client: Client,
    resource: Connection,
    workload: Workload,
    pace: Pace,
    rng: Rng,
}

impl Task {
    fn new(config: &WorkerConfig, task: usize, client: &Client) -> Self {
        Self {
            actor: Actor {
                worker: config.index,
                task,
            },
            client: client.clone(),
            resource: Connection::to(config.resource_port),
            workload: config.workload,
            pace: config.pace,
            rng: Rng::with_seed(config.seed ^ task as u64),
        }
    }

    async fn run_random(mut self) {
        loop {
            let Operation { lock, mode, names } = self.random_operation();
            let hold_time = self.random_duration(&[0, 1, 1, 5, 60]);
            let think_time = match self.pace {
                Pace::Handoffs => self.random_duration(&[0, 0, 300]),
                Pace::Partitions => self.random_duration(&[500, 5000, 5000]),
            };
            let unlocks_explicitly = self.rng.bool();
            let (started, description) = (now(), format!("{lock:?}"));
            let result = self.acquire(lock).await;
            if now() - started > 10 * LEASE {
                let (actor, result) = (self.actor, result.as_ref().map(Option::is_some));
                eprintln!(
                    "{actor:?} waited from {started:.1?} to {:.1?} for {description}: {result:?}",
                    now()
                );
            }
            match result {
                Ok(Some(guard)) => {
                    self.critical_section(&guard, mode, names, hold_time).await;
                    if unlocks_explicitly {
                        let _ = guard.unlock().await; // faults may cause a loss
                    }
                }
                Ok(None) | Err(LockError::Unavailable(_)) => {}
                Err(LockError::Closed) => return,
                Err(error) => panic!("{error}"),
            }
            sleep(think_time).await;
        }
    }

    async fn read_cache(mut self, cache: Cache<Timestamp>) {
        loop {
            let key = self.random_cache_key();
            if self.read(&cache, key).await == Err(LockError::Closed) {
                return;
            }
            let pause = match self.pace {
                Pace::Handoffs => self.random_duration(&[20]),
                Pace::Partitions => self.random_duration(&[1000]),
            };
            sleep(pause).await;
        }
    }

    async fn read_quiet_key(mut self, cache: Cache<Timestamp>) {
        // The supervisor asks again if it needs a value.
        let _ = self.read(&cache, QUIET_KEY).await;
    }

    /// Looks a key up, and reports its value unless a fault prevents that. Fails only with `Closed`.
    async fn read(&mut self, cache: &Cache<Timestamp>, key: &str) -> Result<(), LockError> {
        // The limit keeps one key from holding up the hits on the others.
        let limit = match self.pace {
            Pace::Handoffs => 100 * MILLI,
            Pace::Partitions => LEASE,
        };
        let (started_at, load) = (now(), || async { Ok::<_, LockError>(now()) });
        match timeout(limit, cache.get_with(key, load)).await {
            Ok(Ok(loaded_at)) => self.resource.report(CachedRead {
                actor: self.actor,
                name: format!("{CACHE}:{key}"),
                started_at,
                loaded_at: *loaded_at,
            }),
            Err(_) | Ok(Err(LoadError::Lock(LockError::Unavailable(_) | LockError::Lost))) => {}
            Ok(Err(LoadError::Lock(LockError::Closed))) => return Err(LockError::Closed),
            Ok(Err(error)) => panic!("{error}"),
        }
        Ok(())
    }

    async fn probe(mut self) {
        let lock = self.client.lock(probe_lock(self.actor.worker));
        while self.hold_briefly(&lock).await != Err(LockError::Closed) {
            sleep(500 * MILLI).await;
        }
    }

    async fn write_quiet_key(mut self) {
        let lock = self.client.rw_lock(QUIET_LOCK).write().timeout(2 * LEASE);
        // A partition may rightly prevent the write.
        let _ = self.hold_briefly(&lock).await;
    }

    async fn hold_briefly(&mut self, lock: &Lock) -> Result<(), LockError> {
        let guard = lock.lock().await?;
        self.critical_section(&guard, Mode::Exclusive, None, Duration::ZERO).await;
        Ok(())
    }

    /// Every worker calls the job for each slot in turn, and repeats a call that has failed.
    async fn run_job(mut self) {
        let (lock, mut slot) = (self.client.lock(JOB), 0);
        loop {
            let time = UNIX_EPOCH + Duration::from_secs(1_000_000_000 + slot);
            match lock.call_once(time, async |_| Ok(now())).await {
                Ok(ran_at) => {
                    if let Some(ran_at) = ran_at {
                        let actor = self.actor;
                        self.resource.report_slot(CompletedSlot {
                            actor,
                            slot,
                            ran_at,
                        });
                        sleep(self.random_duration(&[1000])).await;
                    }
                    slot += 1;
                }
                Err(LockError::Closed) => return,
                Err(
                    LockError::Unavailable(_) | LockError::Lost | LockError::Interrupted { .. },
                ) => {}
                Err(error) => panic!("{error}"),
            }
            sleep(self.random_duration(&[4000])).await;
        }
    }

    fn random_cache_key(&mut self) -> &'static str {
        CACHE_KEYS[self.rng.usize(..CACHE_KEYS.len())]
    }

    async fn hold_until_lost(&mut self) {
        match self.client.fair_lock(DIRECTED_LOCK).await {
            Ok(guard) => self.critical_section(&guard, Mode::Exclusive, None, Duration::MAX).await,
            Err(LockError::Unavailable(_)) => sleep(10 * MILLI).await,
            Err(error) => panic!("{error}"),
        }
    }

    fn random_operation(&mut self) -> Operation {
        let mut names = NAMES;
        let interchangeable = if self.workload.mixes_kinds {
            names.len()
        } else {
            2
        };
        self.rng.shuffle(&mut names[..interchangeable]);
        let [first, second, fair, read_write] = names;
        let max_hold = self.random_duration(&[50, 3000]);
        let single = |lock, mode| Operation {
            lock,
            mode,
            names: None,
        };
        let exclusive = |lock| single(lock, Mode::Exclusive);
        let cache_key = self.random_cache_key();
        let client = &self.client;
        match self.rng.u8(..13) {
            0 | 1 => exclusive(client.fair_lock(fair)),
            2 | 3 => single(client.rw_lock(read_write).read(), Mode::Read),
            4 => exclusive(client.rw_lock(read_write).write()),
            5 => Operation {
                names: Some(vec![first.into(), second.into()]),
                ..exclusive(client.lock_all([first, second]))
            },
            6 => exclusive(client.lock_any([first, second])),
            7 => exclusive(client.lock(first).max_hold(max_hold)),
            8 | 9 if self.workload.has_semaphores => single(
                client.semaphore(SEMAPHORE, PERMITS),
                Mode::Permit { limit: PERMITS },
            ),
            12 => exclusive(client.rw_lock(format!("{CACHE}:{cache_key}")).write()),
            _ => exclusive(client.lock(first)),
        }
    }

    /// Acquires with a random method, one of which cancels the request.
    async fn acquire(&mut self, lock: Lock) -> Result<Option<Guard>, LockError> {
        let limit = self.random_duration(&[5, 100, 3000]);
        match self.rng.u8(..8) {
            0 => lock.try_lock().await,
            1 => lock.try_lock_for(limit).await,
            2 => timeout(limit, lock.lock()).await.ok().transpose(),
            _ => lock.lock().await.map(Some),
        }
    }

    /// Accesses the resource for `duration`. After a rejection, continues until the guard reports
    /// the loss, so that the history shows how long that took.
    async fn critical_section(
        &mut self,
        guard: &Guard,
        mode: Mode,
        names: Option<Vec<String>>,
        duration: Duration,
    ) {
        let acquired_at = now();
        let mut hold = Hold {
            actor: self.actor,
            names: names.unwrap_or_else(|| vec![guard.name().into()]),
            mode,
            token: guard.token(),
            acquired_at,
            held_at: acquired_at,
            rejected_at: None,
        };
        while guard.is_held() {
            if !self.resource.access(&hold) {
                hold.rejected_at.get_or_insert_with(now);
            }
            // In a split brain, a rejected holder may never lose its lock.
            let awaits_loss = hold.rejected_at.is_some() && self.pace == Pace::Handoffs;
            if !awaits_loss && hold.held_at - acquired_at > duration {
                return;
            }
            let interval = match self.pace {
                Pace::Handoffs => 20 * MILLI,
                Pace::Partitions => 400 * MILLI,
            };
            sleep(duration.min(interval)).await;
            hold.held_at = now();
        }
    }

    /// Picks one of the limits, in milliseconds, and returns a duration below it.
    fn random_duration(&mut self, limits: &[u32]) -> Duration {
        let limit = limits[self.rng.usize(..limits.len())];
        (limit * MILLI).mul_f64(self.rng.f64())
    }
}
