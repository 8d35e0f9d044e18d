//! How many requests a client sends, as counted by the server.

use std::time::Duration;

use futures_util::stream::{self, StreamExt, TryStreamExt};
use lockwright::{Client, Lock, Owner};
use support::progress::count_reaches;
use support::time::{TEST_TIMEOUT, with_timeout};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};

use crate::mass_release::release_in_groups;
use crate::{MILLI, Result};

/// Covers two rechecks of every waiter.
const IDLE_WINDOW: Duration = Duration::from_secs(3);
/// Together they outlast the longest recheck interval, so periodic bursts cannot pass.
const CONSECUTIVE_IDLE_WINDOWS: usize = 4;
/// Allows for heartbeats and ten position reads a second, regardless of the number of waiters.
const IDLE_REQUESTS_PER_SECOND: u64 = 30;

/// Returns the median increase of `counter` per uncontended lock, without and with an owner.
/// The median ignores heartbeats and the watch of a delayed holder.
pub async fn cost_per_lock(client: &Client, counter: impl Fn() -> Result<u64>) -> Result<[u64; 2]> {
    let median = async || -> Result<u64> {
        let mut costs = Vec::new();
        for _ in 0..15 {
            let before = counter()?;
            client.lock("uncontended").await?.unlock().await?;
            costs.push(counter()? - before);
        }
        costs.sort();
        Ok(costs[costs.len() / 2])
    };
    Ok([median().await?, Owner::new().scope(median()).await?])
}

#[derive(Clone, Copy, Debug)]
pub enum Target {
    DistinctNames,
    FairLock,
    Semaphore,
}

impl Target {
    pub const ALL: [Self; 3] = [Self::DistinctNames, Self::FairLock, Self::Semaphore];

    fn lock(self, client: &Client, index: usize) -> Lock {
        match self {
            Self::DistinctNames => client.lock(index.to_string()),
            Self::FairLock => client.fair_lock("fair"),
            // With a weight, each task has its own node instead of waiting locally.
            Self::Semaphore => client.semaphore("permits", 4).weight(2),
        }
    }

    fn capacity(self, waiters: usize) -> usize {
        match self {
            Self::DistinctNames => waiters,
            Self::FairLock => 1,
            Self::Semaphore => 2,
        }
    }
}

/// Queues `count` waiters per target on a client with the default lease, whose requests `requests`
/// counts. Asserts that the request rate falls and stays low, and that the waiters wake up.
pub async fn assert_idle_waiters_are_quiet(
    url: &str,
    targets: &[Target],
    count: usize,
    requests: impl Fn() -> Result<u64>,
) -> Result {
    let holder = Client::connect(url).lease(Duration::from_secs(3600)).await?;
    let client = Client::connect(url).await?;
    // The burst must not starve the renewals of this hold.
    let bystander = client.lock("bystander").await?;
    let (mut guards, mut waiters) = (Vec::new(), JoinSet::new());
    for target in targets {
        let acquires =
            stream::iter(0..target.capacity(count)).map(|index| target.lock(&holder, index).lock());
        guards.extend(acquires.buffer_unordered(32).try_collect::<Vec<_>>().await?);
        for index in 0..count {
            waiters.spawn(target.lock(&client, index).lock());
        }
    }
    let total = waiters.len();
    let spawned_at = Instant::now();
    let queued = async || {
        let locks = holder.inspect("*").await.expect("inspect locks");
        locks.iter().map(|lock| lock.waiters.len()).sum::<usize>()
    };
    tokio::select! {
        () = count_reaches("all waiters", total, queued) => {}
        finished = waiters.join_next() => panic!("a waiter stopped waiting: {finished:?}"),
    }
    println!("{total} waiters queued after {:.1?}", spawned_at.elapsed());
    let settle = async {
        let mut idle_windows = 0;
        while idle_windows < CONSECUTIVE_IDLE_WINDOWS {
            let (started, before) = (Instant::now(), requests()?);
            sleep(IDLE_WINDOW).await;
            let rate = (requests()? - before) / started.elapsed().as_secs();
            println!("{count} waiters each for {targets:?}: {rate} requests per second");
            if rate < IDLE_REQUESTS_PER_SECOND {
                idle_windows += 1;
            } else {
                idle_windows = 0;
            }
        }
        anyhow::Ok(())
    };
    tokio::select! {
        settled = timeout(2 * TEST_TIMEOUT + 50 * MILLI * count as u32, settle) => settled??,
        finished = waiters.join_next() => panic!("a waiter stopped waiting: {finished:?}"),
    }
    bystander.unlock().await?;

    let mut granted = Vec::new();
    let handoff = async || {
        granted.push(with_timeout("a handoff", waiters.join_next()).await.expect("a waiter")??);
        Ok(())
    };
    release_in_groups(guards, handoff).await
}
