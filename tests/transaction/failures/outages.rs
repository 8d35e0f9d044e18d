//! Redis or the database goes down or fails over during the work.

use anyhow::Result;
use lockwright::Client;
use support::failover::{Failover, Route};
use support::service::Service;
use support::time::with_timeout;

use crate::fixture::{Claim, Host, SECOND, World, connect, increment, until, version};

#[tokio::test]
#[ignore = "needs PostgreSQL and Redis"]
async fn running_write_commits_while_redis_is_down() -> Result<()> {
    let mut world = World::new().await?;
    let write = world.a.with_limit(8 * SECOND).start_write(1).await;
    world.redis.kill();
    let admin = &world.admin;
    let restart = async {
        until("the commit", async || version(admin, 0).await.unwrap() == 1).await;
        world.redis.restart();
    };
    let (result, ()) = tokio::join!(write.finish(), restart);
    world.expect(Claim::Committed, &result).await
}

/// Only a cache's writer waits for the outage.
#[tokio::test]
#[ignore = "needs PostgreSQL and Redis"]
async fn result_does_not_wait_for_redis() -> Result<()> {
    let mut world = World::new().await?;
    let (lock, pool) = (
        world.a.client.lock("a").lease(600 * SECOND),
        world.a.fenced(),
    );
    let write = lock.transaction(&pool, async |tx| {
        world.redis.kill();
        increment(tx, 1, async { Ok(()) }).await
    });
    with_timeout("the result", write).await?;
    assert!(world.has_committed(1).await?);
    Ok(())
}

/// The first holder does not get its lock back. A cache loads the old value, and a second holder starts.
async fn fail_over_during_the_work(route: Route) -> Result<()> {
    let (mut world, mut failover) = (World::new().await?, Failover::start(route).await);
    world.lock_on(&failover.url()).await?;
    let promoted = failover.promote().await;
    let first = world.a.start_write(1).await;
    failover.finish();
    world.b = Host::new(Client::connect(promoted).await?, world.b.pool.clone());
    failover.new_primary().lose_locks();
    assert_eq!(world.b.cached(0).await?, 0);
    let second = tokio::spawn(world.b.write(2));
    world.until_fence_is_awaited().await;
    let result = first.finish().await;
    second.await??;
    assert_eq!(world.b.cached(0).await?, 2);
    with_timeout("a write on the new primary", world.a.write(3)).await?;
    world.expect(Claim::Committed, &result).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs PostgreSQL and Redis"]
async fn sentinel_failover_loses_no_update() -> Result<()> {
    fail_over_during_the_work(Route::Sentinel).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs PostgreSQL and Redis"]
async fn cluster_failover_loses_no_update() -> Result<()> {
    fail_over_during_the_work(Route::Cluster { shards: 1 }).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs PostgreSQL and Redis"]
async fn database_failover_fails_the_write_and_the_pool_recovers() -> Result<()> {
    let mut primary = Service::postgres();
    let mut world = World::on(&primary).await?;
    let host = world.small_host().await?;
    host.write(2).await?;
    let standby = Service::postgres_standby(primary.port());
    let standby_url = world.url_at(standby.port());
    world.admin = connect(&standby_url, 4).await?;
    world.b = Host::connect(&world.redis.url(), &standby_url, 4).await?;

    let write = host.start_write(1).await;
    primary.kill();
    world.line.redirect(standby.port());
    let result = write.finish().await;
    assert_eq!(
        Claim::of(&host.write(3).await),
        Claim::NotCommitted,
        "a standby is read-only"
    );
    world.sql("SELECT pg_promote()").await?;
    until("a write on the new primary", async || {
        host.write(3).await.is_ok()
    })
    .await;
    world.audit(3, Claim::Committed).await?;
    assert!(world.has_committed(2).await?);
    world.expect(Claim::NotCommitted, &result).await
}
