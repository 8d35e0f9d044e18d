//! The holder's process is killed, paused or cut off.

use std::time::Duration;

use anyhow::Result;
use support::time::with_timeout;
use support::worker::{self, Worker};

use crate::fixture::{Claim, Host, SECOND, World, increment};

/// In the child process, makes write 1. It waits for a command after its last statement.
async fn is_worker() -> Result<bool> {
    let Some(config) = worker::config() else {
        return Ok(false);
    };
    let [locks, database, limit] = Vec::from_iter(config.split(' '))[..] else {
        panic!("invalid configuration");
    };
    let host = Host::connect(locks, database, 2).await?.with_short_lease();
    let pool = host.with_limit(Duration::from_secs(limit.parse()?)).fenced();
    let write = host.cache.write(&0).transaction(&pool, async |tx| {
        increment(tx, 1, async { Ok(()) }).await?;
        worker::report("written");
        worker::commands().recv().await;
        Ok(())
    });
    worker::report(&format!("result {:?}", Claim::of(&write.await)));
    host.client.close().await;
    Ok(true)
}

async fn start_worker(world: &World, test: &str, limit: Duration) -> Worker {
    let (locks, database) = (world.redis.url(), world.url_at(world.line.port));
    let config = format!("{locks} {database} {}", limit.as_secs());
    let mut worker = Worker::start(&format!("failures::crashes::{test}"), &config);
    worker.wait_for("written").await;
    worker
}

#[tokio::test]
#[ignore = "needs PostgreSQL and Redis"]
async fn killed_work_is_rolled_back() -> Result<()> {
    if is_worker().await? {
        return Ok(());
    }
    let world = World::new().await?;
    start_worker(&world, "killed_work_is_rolled_back", 60 * SECOND).await.kill();
    world.audit(1, Claim::NotCommitted).await
}

#[tokio::test]
#[ignore = "needs PostgreSQL and Redis"]
async fn next_holder_waits_for_a_killed_commit() -> Result<()> {
    if is_worker().await? {
        return Ok(());
    }
    let world = World::new().await?;
    let blocker = world.block_commit(1).await?;
    let mut worker =
        start_worker(&world, "next_holder_waits_for_a_killed_commit", 60 * SECOND).await;
    worker.send("commit");
    world.until_commit_is_blocked().await;
    worker.kill();
    let next = tokio::spawn(world.b.write(2));
    world.until_fence_is_awaited().await;
    drop(blocker);
    next.await??;
    world.audit(1, Claim::Committed).await
}

/// The server never learns that the host has gone, so only the idle timeout frees the fence.
#[tokio::test]
#[ignore = "needs PostgreSQL and Redis"]
async fn silent_host_does_not_keep_the_fence() -> Result<()> {
    if is_worker().await? {
        return Ok(());
    }
    let world = World::new().await?;
    let mut worker = start_worker(&world, "silent_host_does_not_keep_the_fence", 8 * SECOND).await;
    world.line.freeze();
    worker.kill();
    with_timeout("the next write", world.b.write(2)).await?;
    world.audit(1, Claim::NotCommitted).await
}

#[tokio::test]
#[ignore = "needs PostgreSQL and Redis"]
async fn paused_holder_commits_before_its_successor() -> Result<()> {
    if is_worker().await? {
        return Ok(());
    }
    let world = World::new().await?;
    let mut worker = start_worker(
        &world,
        "paused_holder_commits_before_its_successor",
        60 * SECOND,
    )
    .await;
    worker.signal("STOP");
    let next = tokio::spawn(world.b.write(2));
    world.until_fence_is_awaited().await;
    worker.signal("CONT");
    worker.send("commit");
    assert_eq!(
        Claim::parse(&worker.wait_for("result").await),
        Some(Claim::Committed)
    );
    next.await??;
    world.audit(1, Claim::Committed).await
}
