//! Outages and failovers of Redis, and the other backends as the lock.

use anyhow::Result;
use futures_util::FutureExt;
use futures_util::future::{BoxFuture, try_join_all};
use lockwright::{Client, Lock};
use sqlx::PgTransaction;
use support::failover::{Failover, Route};
use support::redlock::Quorum;
use support::service::Service;
use support::time::with_timeout;

use crate::fixture::{Claim, Host, Paused, SECOND, World, increment, version};

#[tokio::test]
#[ignore = "needs PostgreSQL and Redis"]
async fn running_write_commits_while_redis_is_down() -> Result<()> {
    let mut world = World::new().await?;
    let write = world.a.with_short_lease().with_limit(8 * SECOND).start_write(1).await;
    world.redis.kill();
    let result = write.finish().await;
    world.redis.restart();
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

/// The failover loses the first holder's lock. A cache loads the old value, and a second holder starts.
async fn fail_over_during_the_work(route: Route) -> Result<()> {
    let (mut world, mut failover) = (World::new().await?, Failover::start(route).await);
    world.lock_on(&failover.url()).await?;
    let promoted = failover.promote().await;
    let first = world.a.start_write(1).await;
    failover.finish();
    world.b = Host::new(Client::connect(promoted).await?, world.b.pool.clone());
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

fn write_under(
    host: &Host,
    lock: Lock,
    id: i64,
    between: BoxFuture<'static, Result<()>>,
) -> BoxFuture<'static, Result<()>> {
    let work = async move |tx: &mut PgTransaction<'_>| increment(tx, id, between).await;
    lock.transaction(&host.fenced(), work).boxed()
}

/// Two hosts take turns, with one name and with two. Then a holder loses its lock to the other host.
async fn lock_on(url: &str) -> Result<()> {
    let mut world = World::new().await?;
    world.lock_on(url).await?;
    let write = |host: &Host, lock, id| write_under(host, lock, id, async { Ok(()) }.boxed());
    let (a, b) = (&world.a, &world.b);
    try_join_all((3..9).map(|id| match id % 2 {
        0 => write(a, a.client.lock("a"), id),
        _ => write(b, b.client.lock_all(["a", "b"]), id),
    }))
    .await?;

    let first = Paused::start(|pause| write_under(a, a.client.lock("a"), 1, pause)).await;
    b.client.force_release(&b.client.inspect("a").await?[0]).await?;
    let second = tokio::spawn(write(b, b.client.lock("a"), 2));
    world.until_fence_is_awaited().await;
    first.finish().await?;
    second.await??;
    assert_eq!(version(&world.admin, 0).await?, 8);
    Ok(())
}

#[tokio::test]
#[ignore = "needs PostgreSQL and Redis"]
async fn lock_on_redlock() -> Result<()> {
    lock_on(&Quorum::start().url()).await
}

#[tokio::test]
#[ignore = "needs PostgreSQL and Redis"]
async fn lock_in_the_format_of_redisson() -> Result<()> {
    lock_on(&Service::redisson().url()).await
}

#[cfg(feature = "postgres")]
#[tokio::test]
#[ignore = "needs PostgreSQL and Redis"]
async fn lock_on_postgres() -> Result<()> {
    lock_on(&Service::postgres().url()).await
}

#[cfg(feature = "mysql")]
#[tokio::test]
#[ignore = "needs MariaDB, PostgreSQL and Redis"]
async fn lock_on_mysql() -> Result<()> {
    lock_on(&Service::mysql().url()).await
}

#[cfg(feature = "etcd")]
#[tokio::test]
#[ignore = "needs etcd, PostgreSQL and Redis"]
async fn lock_on_etcd() -> Result<()> {
    lock_on(&Service::etcd().url()).await
}

#[cfg(feature = "zookeeper")]
#[tokio::test]
#[ignore = "needs ZooKeeper, PostgreSQL and Redis"]
async fn lock_on_zookeeper() -> Result<()> {
    lock_on(&Service::zookeeper().url()).await
}
