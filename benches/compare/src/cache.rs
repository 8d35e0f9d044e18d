//! The keyed cache beside a read lock plus a Redis `GET`, and the cost of deep re-entry.
//!
//! `--cache loads` counts loads and script calls instead.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::SeqCst};
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use futures_util::future::try_join_all;
use lockwright::{Cache, Client, Owner};
use redis::AsyncCommands;
use redis::aio::MultiplexedConnection;
use support::server::Server;

use crate::Result;
use crate::workload::median;

mod hits;
mod loads;

const ROUNDS: usize = 5;
const KEYS: usize = 10_000;
const CLIENTS: usize = 4;
const TASKS: usize = 64;

struct Key {
    name: String,
    /// The value of the last completed write.
    version: AtomicU64,
}

#[derive(Clone)]
struct Process {
    client: Client,
    cache: Cache<u64>,
    database: MultiplexedConnection,
}

#[derive(Clone, Copy)]
enum ReadPath {
    Cache,
    ReadLock,
    Unlocked,
}

#[tokio::main]
pub async fn run() -> Result {
    match std::env::args().nth(2).as_deref() {
        None => one_process().await,
        Some("loads") => loads::run().await,
        Some(other) => anyhow::bail!("unknown workload {other:?}: expected loads"),
    }
}

async fn one_process() -> Result {
    let server = Server::start();
    let keys: Arc<[_]> = (0..KEYS)
        .map(|n| Key {
            name: n.to_string(),
            version: AtomicU64::new(0),
        })
        .collect();
    let processes = try_join_all((0..CLIENTS).map(|_| Process::connect(server.url()))).await?;
    let empty = resident_bytes()?;
    fill(&processes, &keys).await?;
    println!(
        "{} bytes per entry",
        (resident_bytes()? - empty) / (CLIENTS * KEYS)
    );

    hits::run(&processes[0].client).await?;

    let (mut hit_ratios, mut mixed_ratios) = (Vec::new(), Vec::new());
    for _ in 0..ROUNDS {
        fill(&processes, &keys).await?;
        let hit = processes[0].time_reads(ReadPath::Cache, &*keys).await?;
        let hot = processes[0]
            .time_reads(ReadPath::Cache, keys[..100].iter().cycle().take(KEYS))
            .await?;
        let get = processes[0].time_reads(ReadPath::Unlocked, &*keys).await?;
        let cached = mixed_rate(&processes, &keys, ReadPath::Cache).await?;
        let locked = mixed_rate(&processes, &keys, ReadPath::ReadLock).await?;
        println!(
            "hit {hit:?} ({hot:?} on 100 keys), GET {get:?}; with 1% writes: cache {cached:.0}/s, read lock + GET {locked:.0}/s"
        );
        hit_ratios.push(get.div_duration_f64(hit));
        mixed_ratios.push(cached / locked);
    }
    println!(
        "no stale read; a hit is {:.0}x a GET; with 1% writes, {:.1}x",
        median(hit_ratios),
        median(mixed_ratios)
    );

    for depth in [100, 1000, 10_000] {
        println!(
            "{depth} nested guards: {:?} each",
            Owner::new().scope(nest(&processes[0].client, depth)).await?
        );
    }
    Ok(())
}

async fn fill(processes: &[Process], keys: &[Key]) -> Result {
    try_join_all(processes.iter().map(|process| process.time_reads(ReadPath::Cache, keys)))
        .await
        .map(drop)
}

/// Returns the operations in one second, and fails on a stale read.
async fn mixed_rate(processes: &[Process], keys: &Arc<[Key]>, path: ReadPath) -> Result<f64> {
    let started = Instant::now();
    let tasks = processes.iter().cycle().take(TASKS).cloned().map(|process| {
        let keys = keys.clone();
        tokio::spawn(async move {
            let mut operations = 0.0;
            while started.elapsed() < Duration::from_secs(1) {
                let key = &keys[fastrand::usize(..KEYS)];
                let expected = key.version.load(SeqCst);
                if fastrand::u8(..100) == 0 {
                    process.write(key).await?;
                } else {
                    ensure!(process.read(path, key).await? >= expected, "stale read");
                }
                operations += 1.0;
            }
            Ok(operations)
        })
    });
    try_join_all(tasks).await?.into_iter().sum()
}

impl Process {
    async fn connect(url: String) -> Result<Self> {
        let client = Client::connect(&url).await?;
        let database = redis::Client::open(url)?.get_multiplexed_async_connection().await?;
        Ok(Self {
            cache: client.cache("c", KEYS),
            client,
            database,
        })
    }

    async fn read(&self, path: ReadPath, key: &Key) -> Result<u64> {
        let get = async {
            Ok(self.database.clone().get::<_, Option<u64>>(&key.name).await?.unwrap_or(0))
        };
        match path {
            ReadPath::Cache => Ok(*self.cache.get(&key.name, get).await?),
            ReadPath::ReadLock => {
                self.client.rw_lock(format!("c:{}", key.name)).read().await?.run(get).await?
            }
            ReadPath::Unlocked => get.await,
        }
    }

    async fn write(&self, key: &Key) -> Result {
        let guard = self.cache.write(&key.name).await?;
        key.version.store(self.database.clone().incr(&key.name, 1).await?, SeqCst);
        Ok(guard.unlock().await?)
    }

    /// Reads `KEYS` keys in turn, and returns the mean latency.
    async fn time_reads(
        &self,
        path: ReadPath,
        keys: impl IntoIterator<Item = &Key>,
    ) -> Result<Duration> {
        let started = Instant::now();
        for key in keys {
            self.read(path, key).await?;
        }
        Ok(started.elapsed() / KEYS as u32)
    }
}

async fn nest(client: &Client, depth: u32) -> Result<Duration> {
    let lock = client.lock("nested");
    let _outer = lock.lock().await?;
    let started = Instant::now();
    let mut guards = Vec::new();
    for _ in 0..depth {
        guards.push(lock.lock().await?);
    }
    drop(guards);
    Ok(started.elapsed() / depth)
}

fn resident_bytes() -> Result<usize> {
    let status = std::fs::read_to_string("/proc/self/status")?;
    let kibibytes = status
        .split_whitespace()
        .skip_while(|word| *word != "VmRSS:")
        .nth(1)
        .context("no VmRSS")?;
    Ok(kibibytes.parse::<usize>()? * 1024)
}
