//! Caches drop what a transaction has changed, also if it invalidates a key instead of locking it.

use std::future::ready;

use anyhow::Result;
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use lockwright::{CallPath, Client, LockError, Owner};
use support::logs;
use support::time::{eventually, with_timeout};
use tokio::time::timeout;

use crate::fixture::{Claim, Host, Paused, SECOND, VERSION, World, increment, until};
use crate::library::{Tx, query};

const MAX_KEYS: i64 = 65_536;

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
async fn key_is_invalidated_after_the_commit_and_before_ok() -> Result<()> {
    let world = World::new().await?;
    let blocker = world.block_commit(1).await?;
    let write = tokio::spawn(write_as_job(&world.a, ready(Ok(()))));
    world.until_commit_is_blocked().await;
    // An early invalidation would be followed by a load of the old value.
    for _ in 0..20 {
        world.a.client.ping().await?;
        assert_eq!(world.b.cached(0).await?, 0);
    }
    drop(blocker);
    write.await??;
    assert_eq!(world.b.cached(0).await?, 1);
    Ok(())
}

#[tokio::test]
#[ignore = "needs PostgreSQL and Redis"]
async fn key_is_invalidated_after_a_hang_up_and_before_close_returns() -> Result<()> {
    let world = World::new().await?;
    let blocker = world.block_commit(1).await?;
    tokio::select! {
        result = write_as_job(&world.a, ready(Ok(()))) => panic!("not blocked: {result:?}"),
        () = world.until_commit_is_blocked() => {}
    }
    assert_eq!(world.b.cached(0).await?, 0);
    drop(blocker);
    world.a.client.close().await;
    assert_eq!(world.b.cached(0).await?, 1);
    Ok(())
}

#[tokio::test]
#[ignore = "needs PostgreSQL and Redis"]
async fn key_is_invalidated_after_an_outage() -> Result<()> {
    let world = world_in_memory("outage").await?;
    assert_eq!(world.b.cached(0).await?, 0);
    let _logs = logs::collect();
    let write = Paused::start(|pause| write_as_job(&world.a.with_limit(8 * SECOND), pause)).await;
    world.a.client.faults()?.start_outage();
    write.finish().await?;
    assert!(
        logs::thread_lines()
            .iter()
            .any(|it| it.contains("returns before its invalidations"))
    );
    assert_eq!(world.b.cached(0).await?, 0);
    world.a.client.faults()?.end_outage();
    until("the invalidation", async || {
        world.b.cached(0).await.unwrap() == 1
    })
    .await;
    Ok(())
}

/// Thousands of keys can take longer than the time limit on a healthy server.
#[tokio::test]
#[ignore = "needs PostgreSQL and Redis"]
async fn ok_waits_while_invalidations_make_progress() -> Result<()> {
    let world = World::new().await?;
    let (first, second) = (
        world.b.cache.write(&1).await?,
        world.b.cache.write(&2).await?,
    );
    let (cache, pool) = (
        world.a.cache.clone(),
        world.a.with_limit(8 * SECOND).fenced(),
    );
    let mut write = tokio::spawn(
        world.a.client.lock("a").transaction(&pool, async move |tx| {
            cache.invalidate_everywhere(&1).await?;
            cache.invalidate_everywhere(&2).await?;
            increment(tx, 1, ready(Ok(()))).await
        }),
    );
    let is_released = async || world.b.client.inspect("a").await.unwrap().is_empty();
    until("the commit", async || {
        world.has_committed(1).await.unwrap() && is_released().await
    })
    .await;
    assert!(timeout(SECOND, &mut write).await.is_err());
    drop(first);
    assert!(
        timeout(8 * SECOND, &mut write).await.is_err(),
        "it has returned at the time limit"
    );
    drop(second);
    write.await?
}

#[tokio::test]
#[ignore = "needs PostgreSQL and Redis"]
async fn key_that_close_gives_up_is_logged() -> Result<()> {
    let world = world_in_memory("given-up").await?;
    let _logs = logs::collect();
    let write = Paused::start(|pause| write_as_job(&world.a, pause)).await;
    world.a.client.faults()?.start_outage();
    let close = async {
        until("the commit", async || world.has_committed(1).await.unwrap()).await;
        world.a.client.close().await;
    };
    tokio::join!(write.finish(), close).0?;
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
async fn distinct_keys_are_invalidated_once() -> Result<()> {
    let world = world_in_memory("distinct").await?;
    for id in 0..16 {
        world.b.cached(id).await?;
    }
    let _logs = logs::collect();
    let write = world.a.client.lock("a").transaction(&world.a.fenced(), async |_| {
        for id in 0..1000 {
            world.a.cache.invalidate_everywhere(&(id % 10)).await?;
        }
        anyhow::Ok(())
    });
    write.await?;
    assert_eq!(world.b.cache.entry_count(), 6);
    let is_acquire = |line: &&String| line.starts_with(r#"DEBUG wait lock="account:"#);
    assert_eq!(logs::thread_lines().iter().filter(is_acquire).count(), 10);
    Ok(())
}

/// The locks have another client than the cache, so transactions continue during its outage.
#[tokio::test]
#[ignore = "needs PostgreSQL and Redis"]
async fn outage_accumulates_a_bounded_number_of_keys() -> Result<()> {
    let world = world_in_memory("bounded").await?;
    let (cache, lock) = (
        &world.a.cache,
        Client::connect("memory://").await?.lock("a"),
    );
    world.a.client.faults()?.start_outage();
    let invalidate = |keys: std::ops::Range<i64>| {
        lock.transaction(&world.a.fenced(), async |_| -> Result<()> {
            for key in keys {
                cache.invalidate_everywhere(&key).await?;
            }
            anyhow::bail!("all were accepted")
        })
    };
    let error = invalidate(0..MAX_KEYS + 1).await.unwrap_err().downcast()?;
    assert!(
        matches!(&error, LockError::Refused(it) if it.contains("clear_everywhere")),
        "{error}"
    );

    let tasks = tokio::runtime::Handle::current().metrics().num_alive_tasks();
    assert!(tasks < 1000, "{tasks} tasks for one transaction's keys");

    let collecting = logs::collect();
    let error = invalidate(-1..0).await.unwrap_err().downcast()?;
    assert!(matches!(error, LockError::Unavailable(_)), "{error}");
    assert!(warnings()[0].contains(r#"lock="account:-1""#));
    drop(collecting);

    world.a.client.faults()?.end_outage();
    let is_accepted = async || !invalidate(-1..0).await.unwrap_err().is::<LockError>();
    until("room for a key", is_accepted).await;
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
async fn key_that_the_caller_reads_is_invalidated_after_that_hold() -> Result<()> {
    let world = World::new().await?;
    let read = world.a.client.rw_lock("account:0").read().call(async |_| {
        let (blocker, write) = (
            world.block_commit(1).await?,
            write_as_job(&world.a, ready(Ok(()))),
        );
        let reload = async {
            world.until_commit_is_blocked().await;
            CallPath::empty().scope(world.b.cached(0)).await?;
            Ok(blocker.rollback().await?)
        };
        tokio::try_join!(write, reload)
    });
    with_timeout("the write", Owner::new().scope(read)).await?;
    until("the invalidation", async || {
        world.b.cached(0).await.unwrap() == 1
    })
    .await;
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
    let mut world = World::new().await?;
    for id in 1..=3 {
        let write = world.a.start_write(id).await;
        world.redis.lose_locks();
        assert_eq!(world.b.cached(0).await?, id - 1);
        write.finish().await?;
        assert_eq!(world.b.cached(0).await?, id);
    }
    Ok(())
}
