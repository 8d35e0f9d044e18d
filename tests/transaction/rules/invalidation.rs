//! Caches drop what a transaction has changed, also if it invalidates a key instead of locking it.

use std::future::ready;

use anyhow::{Result, bail};
use futures_util::future::BoxFuture;
use futures_util::{FutureExt, TryFutureExt};
use lockwright::{CallPath, Client, LockError, Owner};
use support::failover::{Failover, Route};
use support::logs;
use support::time::{eventually, with_timeout};
use tokio::time::timeout;

use crate::fixture::{Claim, Host, Paused, SECOND, VERSION, World, increment, lock_error, until};
use crate::library::{Tx, query};

/// One more key of a cache clears it.
const MAX_KEYS: i64 = 500;

/// Makes write 1 under a job's lock, and invalidates the account before it changes it.
fn write_as_job(
    host: &Host,
    between: impl Future<Output = Result<()>> + Send + 'static,
) -> BoxFuture<'static, Result<()>> {
    let cache = host.cache.clone();
    let work = async move |tx: &mut Tx<'_>| {
        cache.invalidate_everywhere(&0).await?;
        increment(tx, 1, between).await
    };
    host.client.fair_lock("jobs").transaction(&host.fenced(), work).boxed()
}

/// Both hosts share a memory backend, whose outages `a` controls.
async fn world_in_memory(name: &str) -> Result<World> {
    let mut world = World::new().await?;
    world.lock_on(&format!("memory://{name}?unavailable_after=1s")).await?;
    Ok(world)
}

fn warnings() -> Vec<String> {
    let lines = logs::thread_lines().into_iter();
    lines
        .filter(|it| it.starts_with("WARN") && it.contains("gave up an invalidation"))
        .collect()
}

#[tokio::test]
#[ignore = "needs PostgreSQL and Redis"]
async fn key_is_dropped_before_the_commit_and_not_reloaded_during_it() -> Result<()> {
    let world = World::new().await?;
    assert_eq!(world.b.cached(0).await?, 0);
    let blocker = world.block_commit(1).await?;
    let write = tokio::spawn(write_as_job(&world.a, ready(Ok(()))));
    world.until_commit_is_blocked().await;
    eventually("the release", || world.b.cache.get_if_cached(&0).is_none()).await;
    let unblock = async {
        until("the lookup to queue behind the writer", async || {
            let locks = world.a.client.inspect("account:0").await.unwrap();
            locks.iter().flat_map(|lock| &lock.waiters).any(|it| it.is_read)
        })
        .await;
        Ok(blocker.rollback().await?)
    };
    assert_eq!(tokio::try_join!(world.b.cached(0), unblock)?.0, 1);
    write.await?
}

#[tokio::test]
#[ignore = "needs PostgreSQL and Redis"]
async fn key_is_invalidated_after_a_hang_up_and_before_close_returns() -> Result<()> {
    let world = World::new().await?;
    assert_eq!(world.b.cached(0).await?, 0);
    let blocker = world.block_commit(1).await?;
    tokio::select! {
        result = write_as_job(&world.a, ready(Ok(()))) => panic!("not blocked: {result:?}"),
        () = world.until_commit_is_blocked() => {}
    }
    drop(blocker);
    world.a.client.close().await;
    assert_eq!(world.b.cached(0).await?, 1);
    Ok(())
}

#[tokio::test]
#[ignore = "needs PostgreSQL and Redis"]
async fn write_rolls_back_if_the_caches_cannot_be_told() -> Result<()> {
    let world = world_in_memory("outage").await?;
    let write = Paused::start(|pause| write_as_job(&world.a, pause)).await;
    world.a.client.faults()?.start_outage();
    let result = write.finish().await;
    let error = lock_error(&result);
    assert!(
        matches!(error, LockError::Unavailable(it) if it.contains("caches could not be told")),
        "{error}"
    );
    world.a.client.faults()?.end_outage();
    world.expect(Claim::NotCommitted, &result).await
}

#[tokio::test]
#[ignore = "needs PostgreSQL and Redis"]
async fn outage_during_the_commit_leaves_no_old_value() -> Result<()> {
    let world = world_in_memory("late-outage").await?;
    assert_eq!(world.b.cached(0).await?, 0);
    let blocker = world.block_commit(1).await?;
    let write = tokio::spawn(write_as_job(&world.a, ready(Ok(()))));
    world.until_commit_is_blocked().await;
    world.a.client.faults()?.start_outage();
    drop(blocker);
    until("the commit", async || world.has_committed(1).await.unwrap()).await;
    eventually("the release", || world.b.cache.get_if_cached(&0).is_none()).await;
    world.a.client.faults()?.end_outage();
    write.await??;
    assert_eq!(world.b.cached(0).await?, 1);
    Ok(())
}

/// Lookups share the old value of that load for as long as it runs.
#[tokio::test]
#[ignore = "needs PostgreSQL and Redis"]
async fn ok_waits_for_a_load_from_before_the_commit() -> Result<()> {
    let world = World::new().await?;
    let cache = world.b.cache.clone();
    let load = Paused::start(|pause| {
        async move { cache.get(&0, pause.map_ok(|()| 0)).await.map(drop) }.boxed()
    });
    let load = load.await;
    let mut write = tokio::spawn(write_as_job(&world.a, ready(Ok(()))));
    until("the commit", async || world.has_committed(1).await.unwrap()).await;
    assert!(timeout(SECOND, &mut write).await.is_err());
    load.finish().await?;
    write.await??;
    assert_eq!(world.b.cached(0).await?, 1);
    Ok(())
}

#[tokio::test]
#[ignore = "needs PostgreSQL and Redis"]
async fn ok_waits_for_no_holder_but_a_cache() -> Result<()> {
    let world = World::new().await?;
    let _reader = world.b.client.rw_lock("account:0").read().await?;
    assert_eq!(world.b.cached(0).await?, 0);
    with_timeout("the write", write_as_job(&world.a, ready(Ok(())))).await?;
    assert_eq!(world.b.cached(0).await?, 1);
    Ok(())
}

#[tokio::test]
#[ignore = "needs PostgreSQL and Redis"]
async fn load_can_invalidate_its_own_key() -> Result<()> {
    let world = World::new().await?;
    let load = write_as_job(&world.a, ready(Ok(()))).map_ok(|()| 0);
    with_timeout("the load", world.a.cache.get(&0, load)).await?;
    assert_eq!(world.a.cached(0).await?, 1);
    Ok(())
}

#[tokio::test]
#[ignore = "needs PostgreSQL and Redis"]
async fn key_that_an_outage_keeps_from_being_invalidated_is_logged() -> Result<()> {
    let world = world_in_memory("given-up").await?;
    let _logs = logs::collect();
    let write = Paused::start(|pause| write_as_job(&world.a, pause.map(|_| bail!("failed")))).await;
    world.a.client.faults()?.start_outage();
    assert!(write.finish().await.is_err());
    eventually("the warning", || warnings().len() == 1).await;
    assert!(
        warnings()[0].contains(r#"lock="account:0" count=1"#),
        "{:?}",
        warnings()
    );
    Ok(())
}

#[tokio::test]
#[ignore = "needs PostgreSQL and Redis"]
async fn repeated_keys_do_not_clear_the_cache() -> Result<()> {
    let world = world_in_memory("distinct").await?;
    for id in 0..16 {
        world.b.cached(id).await?;
    }
    let write = world.a.client.lock("a").transaction(&world.a.fenced(), async |_| {
        for id in 0..1000 {
            world.a.cache.invalidate_everywhere(&(id % 10)).await?;
        }
        anyhow::Ok(())
    });
    write.await?;
    assert_eq!(world.b.cache.entry_count(), 6);
    Ok(())
}

#[tokio::test]
#[ignore = "needs PostgreSQL and Redis"]
async fn many_keys_clear_their_cache_and_no_other() -> Result<()> {
    let world = World::new().await?;
    let (cache, other) = (&world.a.cache, world.b.client.cache("other", 8));
    other.get("a", ready(anyhow::Ok(()))).await?;
    for (count, is_cleared) in [(MAX_KEYS, false), (MAX_KEYS + 1, true), (100_000, true)] {
        tokio::try_join!(world.a.cached(0), world.b.cached(0))?;
        let write = world.a.client.lock("a").transaction(&world.a.fenced(), async |_| {
            for key in 1..=count {
                cache.invalidate_everywhere(&key).await?;
            }
            anyhow::Ok(cache.get_if_cached(&0).is_none())
        });
        assert_eq!(write.await?, is_cleared, "within the work of {count} keys");
        assert_eq!(world.b.cache.get_if_cached(&0).is_none(), is_cleared);
    }
    assert_eq!(other.entry_count(), 1);
    Ok(())
}

/// Waiting for such a key would take the whole time limit.
#[tokio::test]
#[ignore = "needs PostgreSQL and Redis"]
async fn key_that_the_caller_has_locked_is_not_awaited() -> Result<()> {
    let world = World::new().await?;
    let cache = &world.a.cache;
    let write = cache.write(&1).transaction(&world.a.fenced(), async |tx| {
        cache.invalidate_everywhere(&1).await?;
        cache.invalidate_everywhere(&0).await?;
        increment(tx, 1, ready(Ok(()))).await
    });
    let result = with_timeout("the write", cache.write(&0).call(|_| write)).await;
    world.expect(Claim::Committed, &result).await
}

/// Within the work, the owner could upgrade, but would release the write lock before the commit.
#[tokio::test]
#[ignore = "needs PostgreSQL and Redis"]
async fn key_that_the_caller_reads_is_invalidated_during_that_hold() -> Result<()> {
    let world = World::new().await?;
    assert_eq!(world.b.cached(0).await?, 0);
    let read = world.a.client.rw_lock("account:0").read().call(async |_| {
        write_as_job(&world.a, ready(Ok(()))).await?;
        CallPath::empty().scope(world.b.cached(0)).await
    });
    assert_eq!(
        with_timeout("the write", Owner::new().scope(read)).await?,
        1
    );
    Ok(())
}

#[tokio::test]
#[ignore = "needs PostgreSQL and Redis"]
async fn work_misses_a_key_that_it_has_invalidated() -> Result<()> {
    let world = World::new().await?;
    let cache = &world.a.cache;
    assert_eq!(world.a.cached(0).await?, 0);
    let write = world.a.client.lock("a").transaction(&world.a.fenced(), async |tx| {
        increment(tx, 1, ready(Ok(()))).await?;
        cache.invalidate_everywhere(&0).await?;
        assert_eq!(CallPath::empty().scope(world.a.cached(0)).await?, 0);
        assert_eq!(cache.get_if_cached(&0), None);
        cache.get(&0, query(tx, VERSION, &[0])).await
    });
    assert_eq!(*write.await?, 1);
    Ok(())
}

#[tokio::test]
#[ignore = "needs PostgreSQL and Redis"]
async fn key_that_an_enclosing_call_has_lost_is_invalidated() -> Result<()> {
    let world = world_in_memory("enclosing").await?;
    let blocker = world.block_commit(1).await?;
    let write = write_as_job(&world.a, ready(Ok(())));
    let enclosing = tokio::spawn(world.a.cache.write(&0).call(|_| write));
    world.until_commit_is_blocked().await;
    assert!(world.a.client.faults()?.lose_lock("account:0"));
    assert!(enclosing.await?.is_err());
    assert_eq!(world.b.cached(0).await?, 0);
    drop(blocker);
    until("the invalidation", async || {
        world.b.cached(0).await.unwrap() == 1
    })
    .await;
    Ok(())
}

#[tokio::test]
#[ignore = "needs PostgreSQL and Redis"]
async fn value_that_is_loaded_after_a_loss_is_gone_before_ok() -> Result<()> {
    let world = World::new().await?;
    for id in 1..=3 {
        let write = world.a.start_write(id).await;
        world.redis.lose_locks();
        assert_eq!(world.b.cached(0).await?, id - 1);
        write.finish().await?;
        assert_eq!(world.b.cached(0).await?, id);
    }
    Ok(())
}

/// The writer is still on the old primary, and the reader already on the new one.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs PostgreSQL and Redis"]
async fn invalidation_that_a_failover_has_lost_is_repeated() -> Result<()> {
    let (mut world, mut failover) = (World::new().await?, Failover::start(Route::Proxy).await);
    world.lock_on(&failover.url()).await?;
    let promoted = Client::connect(failover.promote().await).await?;
    world.b = Host::new(promoted, world.b.pool.clone());
    assert_eq!(world.b.cached(0).await?, 0);
    write_as_job(&world.a, ready(Ok(()))).await?;
    assert_eq!(world.b.cached(0).await?, 0, "no write was lost");

    failover.finish();
    until("the repetition", async || {
        world.b.cached(0).await.unwrap() == 1
    })
    .await;
    Ok(())
}
