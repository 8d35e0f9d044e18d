//! The other backends as the lock.

use anyhow::Result;
use futures_util::FutureExt;
use futures_util::future::{BoxFuture, try_join_all};
use lockwright::Lock;
use sqlx::PgTransaction;
use support::redlock::Quorum;
use support::service::Service;

use crate::fixture::{Host, Paused, World, increment, version};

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
