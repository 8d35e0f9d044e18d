//! The three limits that the documentation states. Each test shows that its statement is still true.

use anyhow::Result;
use lockwright::LockError;

use crate::fixture::{Claim, SECOND, World, lock_error, sql, until, version};

#[tokio::test]
#[ignore = "needs PostgreSQL and Redis"]
async fn enclosing_call_that_loses_its_lock_hides_a_commit() -> Result<()> {
    let mut world = World::new().await?;
    let (blocker, write) = (world.block_commit(1).await?, world.a.write(1));
    let job = tokio::spawn(world.a.client.lock("job").call(|_| write));
    world.until_commit_is_blocked().await;
    world.redis.lose_locks();
    assert!(matches!(
        lock_error(&job.await?),
        LockError::Interrupted { .. }
    ));
    drop(blocker);
    world.audit(1, Claim::Committed).await
}

#[tokio::test]
#[ignore = "needs PostgreSQL and Redis"]
async fn endless_commit_leaves_a_value_until_its_max_age() -> Result<()> {
    let world = World::new().await?;
    let blocker = world.block_commit(1).await?;
    assert_eq!(
        Claim::of(&world.a.with_limit(8 * SECOND).write(1).await),
        Claim::Unknown
    );
    assert_eq!(world.b.cached(0).await?, 0);
    drop(blocker);
    until("the commit", async || world.has_committed(1).await.unwrap()).await;
    assert_eq!(world.b.cached(0).await?, 0);
    let aging = world.b.cache.clone().max_age(SECOND);
    until("a reload", async || {
        *aging.get(&0, version(&world.admin, 0)).await.unwrap() == 1
    })
    .await;
    Ok(())
}

#[tokio::test]
#[ignore = "needs PostgreSQL and Redis"]
async fn read_before_the_transaction_is_not_fenced() -> Result<()> {
    let mut world = World::new().await?;
    let blocker = world.block_commit(1).await?;
    let first = tokio::spawn(world.a.write(1));
    world.until_commit_is_blocked().await;
    world.redis.lose_locks();
    let guard = world.b.cache.write(&0).await?;
    let early = version(&world.admin, 0).await?;
    drop(blocker);
    let read = guard.transaction(&world.b.fenced(), async |tx| {
        sql(&mut **tx, "SELECT version FROM account WHERE id = 0").await
    });
    assert_eq!((early, read.await?), (0, 1));
    first.await?
}
