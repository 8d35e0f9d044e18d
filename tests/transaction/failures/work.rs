//! The work succeeds, fails, panics or hangs.

use std::future::{pending, ready};

use anyhow::{Result, anyhow};
use futures_util::future::{join_all, try_join_all};
use lockwright::{Client, Lock, LockError, Owner};
use support::time::with_timeout;

use crate::fixture::{
    Claim, SECOND, World, assert_refused, assert_rolled_back, assert_unexplained, increment,
    lock_error,
};
use crate::library::{HAS_SQLSTATE, take_connection};

#[tokio::test]
#[ignore = "needs PostgreSQL and Redis"]
async fn ok_commits_and_releases() -> Result<()> {
    let world = World::new().await?;
    assert_eq!(world.b.cached(0).await?, 0);
    let result = world.a.write(1).await;
    assert_eq!(world.b.cached(0).await?, 1);
    world.expect(Claim::Committed, &result).await
}

#[tokio::test]
#[ignore = "needs PostgreSQL and Redis"]
async fn error_rolls_back_and_is_returned() -> Result<()> {
    let world = World::new().await?;
    let (lock, pool) = (world.a.cache.write(&0), world.a.fenced());
    let result = lock.transaction(&pool, async |tx| {
        increment(tx, 1, ready(Ok(()))).await?;
        Err(anyhow!("declined"))
    });
    let result = result.await;
    assert_eq!(result.as_ref().unwrap_err().to_string(), "declined");
    world.expect(Claim::NotCommitted, &result).await
}

#[tokio::test]
#[ignore = "needs PostgreSQL and Redis"]
async fn panic_rolls_back() -> Result<()> {
    let world = World::new().await?;
    let write = world
        .a
        .cache
        .write(&0)
        .transaction(&world.a.fenced(), async |tx| -> Result<()> {
            increment(tx, 1, ready(Ok(()))).await?;
            panic!("planned");
        });
    assert!(tokio::spawn(write).await.unwrap_err().is_panic());
    world.audit(1, Claim::NotCommitted).await
}

#[tokio::test]
#[ignore = "needs PostgreSQL and Redis"]
async fn hung_work_is_rolled_back_at_the_limit() -> Result<()> {
    let world = World::new().await?;
    let write = world.a.with_limit(SECOND).write_with(1, pending(), "");
    let result = with_timeout("the limit", write).await;
    let error = assert_rolled_back(&result, "raise FencedPool::time_limit");
    assert!(matches!(error, LockError::RolledBack { lock, .. } if lock == "account:0"));
    assert!(error.is_retryable());
    world.expect(Claim::NotCommitted, &result).await
}

/// The statement outlives its cancelled work, and only the server can end it.
#[tokio::test]
#[ignore = "needs PostgreSQL and Redis"]
async fn hung_statement_does_not_keep_the_fence() -> Result<()> {
    let world = World::new().await?;
    let write = world
        .a
        .with_limit(2 * SECOND)
        .write_with(1, ready(Ok(())), "SELECT pg_sleep(600)");
    world.expect(Claim::NotCommitted, &with_timeout("the limit", write).await).await
}

#[tokio::test]
#[ignore = "needs PostgreSQL and Redis"]
async fn exhausted_pool_fails_at_the_limit() -> Result<()> {
    let world = World::new().await?;
    let taken = try_join_all((0..4).map(|_| take_connection(&world.a.pool))).await?;
    let result = with_timeout("the limit", world.a.with_limit(SECOND).write(1)).await;
    assert!(assert_rolled_back(&result, "it took over 1s").is_retryable());
    drop(taken);
    world.expect(Claim::NotCommitted, &result).await
}

#[tokio::test]
#[ignore = "needs PostgreSQL and Redis"]
async fn ignored_failure_is_not_reported_as_a_commit() -> Result<()> {
    let world = World::new().await?;
    let result = world.a.write_with(1, ready(Ok(())), "SELECT 1 / 0").await;
    match HAS_SQLSTATE {
        true => assert!(!assert_rolled_back(&result, "the work ignored that error").is_retryable()),
        false => assert_unexplained(&result, "current transaction is aborted"),
    }
    world.expect(Claim::NotCommitted, &result).await
}

#[tokio::test]
#[ignore = "needs PostgreSQL and Redis"]
async fn work_that_ends_the_transaction_has_an_unknown_outcome() -> Result<()> {
    let world = World::new().await?;
    for (id, last) in [(1, "COMMIT"), (2, "ROLLBACK"), (3, "ROLLBACK; BEGIN")] {
        let result = world.a.write_with(id, ready(Ok(())), last).await;
        let error = lock_error(&result);
        assert!(matches!(error, LockError::CommitUnknown { lock, .. } if lock == "account:0"));
        assert!(error.to_string().contains("send no COMMIT or ROLLBACK") && !error.is_retryable());
        world.audit(id, Claim::Unknown).await?;
    }
    Ok(())
}

#[tokio::test]
#[ignore = "needs PostgreSQL and Redis"]
async fn every_exclusive_kind_is_fenced() -> Result<()> {
    let world = World::new().await?;
    let (host, client) = (&world.a, &world.a.client);
    for lock in [
        client.lock("a"),
        client.fair_lock("b"),
        client.rw_lock("c").write(),
        client.lock_all(["d", "e"]),
        Lock::all([client.lock("a"), host.cache.write(&1)]),
        Client::connect("memory://").await?.lock("f"),
    ] {
        host.touch(lock.clone()).await?;
        lock.call(|_| host.touch(lock.clone())).await?;
    }
    host.touch(client.lock_any(["g", "h"])).await?;
    let guard = client.lock("i").try_lock().await?.unwrap();
    let token = guard.token();
    guard.transaction(&host.fenced(), async |_| anyhow::Ok(())).await?;
    assert_eq!(
        world.sql("SELECT token FROM lockwright_fence WHERE name = 'i'").await?,
        token
    );
    assert_eq!(world.sql("SELECT count(*) FROM lockwright_fence").await?, 9);
    Ok(())
}

#[tokio::test]
#[ignore = "needs PostgreSQL and Redis"]
async fn shared_lock_is_refused_without_a_wait() -> Result<()> {
    let world = World::new().await?;
    let client = &world.a.client;
    let phrase = "a read lock or a semaphore cannot fence";
    let reader = client.rw_lock("a").read().await?;
    assert_refused(
        &reader.transaction(&world.a.pool, async |_| Ok(())).await,
        phrase,
    );

    let _busy = world.b.client.rw_lock("a").write().await?;
    let semaphore = client.semaphore("s", 2);
    let both = Lock::all([client.lock("b"), semaphore.clone()]);
    for lock in [client.rw_lock("a").read(), semaphore, both] {
        assert_refused(
            &with_timeout("the refusal", world.a.touch(lock)).await,
            phrase,
        );
    }
    Ok(())
}

/// They share one hold, and so one token.
#[tokio::test]
#[ignore = "needs PostgreSQL and Redis"]
async fn transactions_of_one_holder_lose_no_update() -> Result<()> {
    let world = World::new().await?;
    let siblings = |_| try_join_all((2..10).map(|id| world.a.write(id)));
    world.a.cache.write(&0).call(siblings).await?;
    let across_clients = (10..18).map(|id| [&world.a, &world.b][id as usize % 2].write(id));
    Owner::new()
        .scope(join_all(across_clients))
        .await
        .into_iter()
        .collect::<Result<()>>()?;
    world.expect(Claim::Committed, &world.a.write(1).await).await
}
