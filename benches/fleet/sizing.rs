//! What entries, misses, idle caches and waiters cost the server, each without other traffic.

use std::time::Duration;

use anyhow::{Result, ensure};
use futures_util::future::try_join_all;
use tokio::task::JoinSet;
use tokio::time::sleep;

use crate::deployment::{Deployment, cpu_share};
use crate::fleet::Fleet;
use crate::member::{Member, PAGE};

const SINGLE_MISSES: usize = 10_000;
/// A multiple of the intervals of a cache's renewals and a waiter's rechecks.
const IDLE_TIME: Duration = Duration::from_secs(6);

/// Fills the empty caches, and prints the figures as a Markdown table.
pub async fn fill_and_measure(fleet: &Fleet, servers: &mut dyn Deployment) -> Result<()> {
    println!("| Server cost | |\n|---|---|");
    fill(fleet, servers).await?;
    let clients = fleet.members().len();
    let idle = cpu_share(servers, sleep(IDLE_TIME)).await;
    println!("| {clients} idle caches | {:.1}% of a core |", 100.0 * idle);
    let waiting = cpu_share_with_waiters(fleet, servers).await? - idle;
    println!(
        "| {clients} fair waiters | {:.1}% of a core |",
        100.0 * waiting
    );
    Ok(())
}

async fn fill(fleet: &Fleet, servers: &mut dyn Deployment) -> Result<()> {
    let (members, entries) = (fleet.members(), fleet.world.rows.len());
    ensure!(
        entries >= 3,
        "{entries} entries are too few to measure (use at least 3)"
    );
    let rate = |keys: usize, cpu: Duration| (keys * members.len()) as f64 / cpu.as_secs_f64();
    // The first miss also acquires the cache's own locks.
    fleet.for_each(async |member| member.lookup(0).await).await?;
    let bytes_before = servers.stored_bytes().await?;

    let (singles, before) = (
        (SINGLE_MISSES / members.len()).clamp(1, entries / 2),
        servers.cpu_time(),
    );
    for key in 1..=singles {
        try_join_all(members.iter().map(|member| member.lookup(key))).await?;
    }
    let single_rate = rate(singles, servers.cpu_time() - before);
    println!("| Misses, one at a time | {single_rate:.0} a second per core |");

    let before = servers.cpu_time();
    fleet.for_each(Member::fill).await?;
    let page_rate = rate(entries - 1 - singles, servers.cpu_time() - before);
    println!("| Misses, in pages of {PAGE} | {page_rate:.0} a second per core |");

    let cached: usize = members.iter().map(|member| member.cache.entry_count()).sum();
    ensure!(
        cached == entries * members.len(),
        "the fill has cached only {cached} entries"
    );
    let bytes = (servers.stored_bytes().await? - bytes_before) as f64;
    println!(
        "| An entry of one client | {:.0} bytes |",
        bytes / (cached - members.len()) as f64
    );
    Ok(())
}

async fn cpu_share_with_waiters(fleet: &Fleet, servers: &mut dyn Deployment) -> Result<f64> {
    const LOCK: &str = "gate";
    let holder = fleet.any_member();
    let guard = holder.client.fair_lock(LOCK).await?;
    let mut waiters = JoinSet::new();
    for member in fleet.members() {
        waiters.spawn(async move { member.client.fair_lock(LOCK).await.map(drop) });
    }
    while holder
        .client
        .inspect(LOCK)
        .await?
        .iter()
        .all(|it| it.waiters.len() < waiters.len())
    {
        ensure!(
            waiters.try_join_next().is_none(),
            "a waiter has left the queue of {LOCK:?}"
        );
        sleep(Duration::from_millis(100)).await;
    }
    let share = cpu_share(servers, sleep(IDLE_TIME)).await;
    guard.unlock().await?;
    waiters.join_all().await.into_iter().collect::<Result<(), _>>()?;
    Ok(share)
}
