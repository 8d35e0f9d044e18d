//! The caller hangs up or is no longer polled, or the client closes.

use std::future::{pending, poll_fn, ready};
use std::pin::pin;
use std::task::Poll;

use anyhow::Result;
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use support::logs;
use support::time::{eventually, with_timeout};
use tokio::sync::oneshot;

use crate::fixture::{Claim, Host, SECOND, World, assert_rolled_back, increment};
use crate::library::{close, nest, take_connection};
use crate::line::Fault;

/// A write with a savepoint that fails, and one that succeeds.
fn write_with_savepoints(host: &Host, id: i64) -> BoxFuture<'static, Result<()>> {
    let write = host.cache.write(&0).transaction(&host.fenced(), async move |tx| {
        increment(tx, id, ready(Ok(()))).await?;
        let _ = nest(tx, "SELECT 1 / 0", ready(Ok(())).boxed()).await;
        nest(tx, "SELECT 1", ready(Ok(())).boxed()).await
    });
    write.boxed()
}

#[tokio::test]
#[ignore = "needs PostgreSQL and Redis"]
async fn caller_can_be_dropped_at_each_suspension() -> Result<()> {
    let world = World::new().await?;
    let host = world.small_host().await?;
    for id in 1.. {
        let (mut write, mut polls) = (host.write(id), 0);
        let result = poll_fn(move |cx| {
            polls += 1;
            match write.poll_unpin(cx) {
                Poll::Pending if polls == id => Poll::Ready(None),
                poll => poll.map(Some),
            }
        });
        let result = result.await;
        // The pool's only connection must come back outside any transaction.
        drop(take_connection(&host.pool).await?);
        world.audit(id, result.as_ref().map_or(Claim::Unknown, Claim::of)).await?;
        if let Some(result) = result {
            assert!(id > 1, "the caller was never dropped");
            return result;
        }
    }
    unreachable!()
}

#[tokio::test]
#[ignore = "needs PostgreSQL and Redis"]
async fn caller_can_be_dropped_during_each_request() -> Result<()> {
    let world = World::new().await?;
    for id in 1.. {
        let host = world.small_host().await?;
        world.line.freeze_at_request(id as usize);
        let result = tokio::select! {
            biased;
            result = write_with_savepoints(&host, id) => Some(result),
            () = world.line.until_frozen() => None,
        };
        world.line.thaw();
        drop(take_connection(&host.pool).await?);
        world.audit(id, result.as_ref().map_or(Claim::Unknown, Claim::of)).await?;
        close(host.pool).await;
        if let Some(result) = result {
            assert!(id > 10, "the caller was dropped only {id} times");
            return result;
        }
    }
    unreachable!()
}

#[tokio::test]
#[ignore = "needs PostgreSQL and Redis"]
async fn lock_outlasts_the_commit_of_a_caller_that_has_gone() -> Result<()> {
    let world = World::new().await?;
    let blocker = world.block_commit(1).await?;
    tokio::select! {
        result = world.a.write(1) => panic!("the commit was not blocked: {result:?}"),
        () = world.until_commit_is_blocked() => {}
    }
    assert!(world.b.cache.write(&0).try_lock_for(SECOND).await?.is_none());
    drop(blocker);
    assert_eq!(world.b.cached(0).await?, 1);
    world.audit(1, Claim::Committed).await
}

#[tokio::test]
#[ignore = "needs PostgreSQL and Redis"]
async fn failed_commit_is_logged_only_if_its_caller_has_gone() -> Result<()> {
    let world = World::new().await?;
    let _logs = logs::collect();
    let warnings = || {
        let lines = logs::thread_lines().into_iter();
        Vec::from_iter(lines.filter(|it| it.starts_with("WARN") && it.contains("caller has gone")))
    };
    world.line.break_next_commit(Fault::CutBefore);
    assert_eq!(Claim::of(&world.a.write(2).await), Claim::NotCommitted);
    assert_eq!(warnings(), [""; 0]);

    world.line.break_next_commit_and_freeze(Fault::CutBefore);
    tokio::select! {
        result = world.a.write(1) => panic!("the commit was not broken: {result:?}"),
        () = world.line.until_frozen() => world.line.thaw(),
    }
    eventually("the warning", || warnings().len() == 1).await;
    assert!(warnings()[0].contains(r#"lock="account:0""#));
    world.audit(1, Claim::NotCommitted).await
}

#[tokio::test]
#[ignore = "needs PostgreSQL and Redis"]
async fn log_of_a_rejected_commit_has_its_cause_once() -> Result<()> {
    let world = World::new().await?;
    let (_logs, blocker) = (logs::collect(), world.block_commit(1).await?);
    tokio::select! {
        result = world.a.write_with(1, ready(Ok(())), "INSERT INTO ledger VALUES (1)") => {
            panic!("the commit was not blocked: {result:?}");
        }
        () = world.until_commit_is_blocked() => drop(blocker),
    }
    let warning = || logs::thread_lines().into_iter().find(|it| it.contains("caller has gone"));
    eventually("the warning", || warning().is_some()).await;
    let warning = warning().unwrap();
    assert_eq!(warning.matches("duplicate key").count(), 1, "{warning}");
    world.audit(1, Claim::NotCommitted).await
}

/// The caller hangs up just after a charge, and the process then exits.
#[tokio::test]
#[ignore = "needs PostgreSQL and Redis"]
async fn only_a_spawned_call_survives_a_hang_up() -> Result<()> {
    let world = World::new().await?;
    let mut recorded = Vec::new();
    for id in 1..=3 {
        let host = world.small_host().await?;
        let ((charge, charged), (resume, resumed)) = (oneshot::channel(), oneshot::channel());
        let between = async { Ok(charge.send(()).map(|()| resumed).unwrap().await?) };
        let write = host.write_with(id, between, "");
        let caller = async {
            match id {
                1 => write.await,
                2 => tokio::spawn(write).await?,
                _ => host.cache.write(&0).call_to_completion(|_| write).await,
            }
        };
        tokio::select! {
            result = caller => panic!("the work did not wait: {result:?}"),
            _ = charged => {}
        }
        tokio::join!(host.client.close(), async { _ = resume.send(()) });
        world.audit(id, Claim::Unknown).await?;
        recorded.push(world.has_committed(id).await?);
    }
    assert_eq!(recorded, [false, true, true]);
    Ok(())
}

#[tokio::test]
#[ignore = "needs PostgreSQL and Redis"]
async fn unpolled_caller_blocks_others_only_until_the_limit() -> Result<()> {
    let world = World::new().await?;
    let (enter, entered) = oneshot::channel();
    let between = async { enter.send(()).map(|()| pending()).unwrap().await };
    let mut write = world.a.with_limit(5 * SECOND).write_with(1, between, "");
    tokio::select! {
        result = &mut write => panic!("the work did not start: {result:?}"),
        _ = entered => {}
    }
    with_timeout("the next write", world.b.write(2)).await?;
    let result = write.await;
    assert_rolled_back(&result, "it took over 5s");
    world.expect(Claim::NotCommitted, &result).await
}

#[tokio::test]
#[ignore = "needs PostgreSQL and Redis"]
async fn close_waits_for_a_commit() -> Result<()> {
    let world = World::new().await?;
    let blocker = world.block_commit(1).await?;
    tokio::select! {
        result = world.a.write(1) => panic!("the commit was not blocked: {result:?}"),
        () = world.until_commit_is_blocked() => {}
    }
    let mut close = pin!(world.a.client.close());
    tokio::select! {
        biased;
        () = &mut close => panic!("close has not waited"),
        attempt = world.b.cache.write(&0).try_lock_for(SECOND) => assert!(attempt?.is_none()),
    }
    drop(blocker);
    close.await;
    world.audit(1, Claim::Committed).await
}

#[tokio::test]
#[ignore = "needs PostgreSQL and Redis"]
async fn close_lets_running_work_commit() -> Result<()> {
    let world = World::new().await?;
    let write = world.a.start_write(1).await;
    let ((), result) = tokio::join!(biased; world.a.client.close(), write.finish());
    world.expect(Claim::Committed, &result).await
}

#[tokio::test]
#[ignore = "needs PostgreSQL and Redis"]
async fn shutdown_of_the_runtime_during_a_commit_makes_it_unknown() -> Result<()> {
    let world = World::new().await?;
    let runtime = tokio::runtime::Runtime::new()?;
    let connect = lockwright::Client::connect(world.redis.url());
    let client = runtime.spawn(connect.into_future()).await??;
    let blocker = world.block_commit(1).await?;
    let write = tokio::spawn(Host::new(client, world.a.pool.clone()).with_short_lease().write(1));
    world.until_commit_is_blocked().await;
    runtime.shutdown_background();
    let result = write.await?;
    blocker.rollback().await?;
    world.until_idle().await;
    world.expect(Claim::Unknown, &result).await
}
