//! The `COMMIT` fails, is slow or gets no reply, and the call finds out what has happened.

use std::future::ready;

use anyhow::Result;
use futures_util::future::try_join_all;
use support::service::Service;
use support::time::{eventually, with_timeout};
use tokio::sync::oneshot;

use crate::fixture::{Claim, Host, Paused, SECOND, World, assert_rolled_back, connect, sql, until};
use crate::library::{HAS_SQLSTATE, is_duplicate, query, take_connection};
use crate::line::{Fault, Line};

#[tokio::test]
#[ignore = "needs PostgreSQL and Redis"]
async fn rejected_commit_returns_the_error_of_the_library() -> Result<()> {
    let world = World::new().await?;
    let result = world.a.write_with(1, ready(Ok(())), "INSERT INTO ledger VALUES (1)").await;
    assert!(result.as_ref().is_err_and(is_duplicate), "{result:?}");
    world.expect(Claim::NotCommitted, &result).await
}

/// Another request takes the pool's only connection, so only the SQLSTATE can tell the outcome.
#[tokio::test]
#[ignore = "needs PostgreSQL and Redis"]
async fn rejected_commit_needs_no_second_connection() -> Result<()> {
    let world = World::new().await?;
    let host = world.small_host().await?.with_limit(8 * SECOND);
    let duplicate = |pause| host.write_with(1, pause, "INSERT INTO ledger VALUES (1)");
    let write = Paused::start(duplicate).await;
    let (taken, result) = tokio::join!(biased; take_connection(&host.pool), write.finish());
    assert_eq!(world.line.outcome_queries(), 0);
    drop(taken?);
    assert!(!world.has_committed(1).await?);
    match HAS_SQLSTATE {
        true => world.expect(Claim::NotCommitted, &result).await,
        false => world.expect(Claim::Unknown, &result).await,
    }
}

#[tokio::test]
#[ignore = "needs PostgreSQL and Redis"]
async fn error_of_a_deferred_trigger_is_a_rejection_too() -> Result<()> {
    let world = World::new().await?;
    for (id, body) in [
        (1, "RAISE 'overdrawn'"),
        (2, "PERFORM 1 / 0"),
        (3, "RAISE lock_not_available"),
    ] {
        let function =
            "CREATE OR REPLACE FUNCTION wait_for_test() RETURNS trigger LANGUAGE plpgsql";
        world.sql(format!("{function} AS $$ BEGIN {body}; END $$")).await?;
        assert_eq!(Claim::of(&world.a.write(id).await), Claim::NotCommitted);
        assert_eq!(world.line.outcome_queries() == 0, HAS_SQLSTATE, "{body}");
        assert!(!world.has_committed(id).await?);
    }
    Ok(())
}

/// With one connection, the outcome has to be looked up on its replacement.
#[tokio::test]
#[ignore = "needs PostgreSQL and Redis"]
async fn broken_connection_gives_the_true_outcome() -> Result<()> {
    let world = World::new().await?;
    let host = world.small_host().await?;
    for (id, fault, expected) in [
        (1, Fault::CutBefore, Claim::NotCommitted),
        (2, Fault::CutAfter, Claim::Committed),
        (3, Fault::Late, Claim::Committed),
    ] {
        world.line.break_next_commit(fault);
        assert_eq!(Claim::of(&host.write(id).await), expected, "{fault:?}");
        world.audit(id, expected).await?;
    }
    assert_eq!(world.line.broken_commits(), 3);
    Ok(())
}

#[tokio::test]
#[ignore = "needs PostgreSQL and Redis"]
async fn lost_reply_is_a_commit() -> Result<()> {
    let world = World::new().await?;
    world.line.break_next_commit(Fault::SilentAfter);
    let result = world.a.with_limit(8 * SECOND).write(1).await;
    assert_eq!(world.line.broken_commits(), 1);
    world.expect(Claim::Committed, &result).await
}

#[tokio::test]
#[ignore = "needs PostgreSQL and Redis"]
async fn lost_request_is_a_rollback() -> Result<()> {
    let world = World::new().await?;
    world.line.break_next_commit(Fault::SilentBefore);
    let result = world.a.with_limit(8 * SECOND).write(1).await;
    assert!(assert_rolled_back(&result, "has not taken effect").is_retryable());
    world.expect(Claim::NotCommitted, &result).await
}

#[tokio::test]
#[ignore = "needs PostgreSQL and Redis"]
async fn slow_commit_is_awaited_under_the_lock() -> Result<()> {
    let world = World::new().await?;
    let blocker = world.block_commit(1).await?;
    let write = tokio::spawn(world.a.with_limit(8 * SECOND).write(1));
    eventually("a query for the outcome", || {
        world.line.outcome_queries() > 1
    })
    .await;
    assert!(world.b.cache.write(&0).try_lock().await?.is_none());
    drop(blocker);
    world.expect(Claim::Committed, &write.await?).await
}

#[tokio::test]
#[ignore = "needs PostgreSQL and Redis"]
async fn slow_rejection_keeps_its_error() -> Result<()> {
    let world = World::new().await?;
    // The unique constraint waits for this transaction, which then commits the same row.
    let mut rival = world.admin.begin().await?;
    sql(&mut *rival, "INSERT INTO ledger VALUES (7)").await?;
    let last = "SET LOCAL lock_timeout = 0; INSERT INTO ledger VALUES (7)";
    let write = tokio::spawn(world.a.with_limit(8 * SECOND).write_with(1, ready(Ok(())), last));
    eventually("a query for the outcome", || {
        world.line.outcome_queries() > 1
    })
    .await;
    // Otherwise a query could overtake the reply.
    let others = try_join_all((0..3).map(|_| take_connection(&world.a.pool))).await?;
    rival.commit().await?;
    let result = write.await?;
    assert!(result.as_ref().is_err_and(is_duplicate), "{result:?}");
    drop(others);
    Ok(())
}

#[tokio::test]
#[ignore = "needs PostgreSQL and Redis"]
async fn unreachable_database_leaves_the_outcome_unknown() -> Result<()> {
    let world = World::new().await?;
    world.line.break_next_commit_and_freeze(Fault::Late);
    let result = world.a.with_limit(8 * SECOND).write(1).await;
    world.line.thaw();
    world.expect(Claim::Unknown, &result).await
}

#[tokio::test]
#[ignore = "needs PostgreSQL and Redis"]
async fn commit_that_lands_after_commit_unknown_invalidates_its_key() -> Result<()> {
    let world = World::new().await?;
    let blocker = world.block_commit(1).await?;
    let last = "SET LOCAL statement_timeout = 0";
    let result = world.a.with_limit(8 * SECOND).write_with(1, ready(Ok(())), last).await;
    assert_eq!(world.b.cached(0).await?, 0);
    drop(blocker);
    until("the commit", async || world.has_committed(1).await.unwrap()).await;
    world.expect(Claim::Unknown, &result).await
}

/// The transactions of one long job share a token, so the token alone cannot prove a commit.
#[tokio::test]
#[ignore = "needs PostgreSQL and Redis"]
async fn earlier_commit_of_the_same_hold_proves_nothing() -> Result<()> {
    let world = World::new().await?;
    let job = world.a.cache.write(&0).call(async |_| {
        world.a.write(2).await?;
        world.line.break_next_commit(Fault::CutBefore);
        assert_eq!(Claim::of(&world.a.write(1).await), Claim::NotCommitted);
        world.line.break_next_commit(Fault::CutAfter);
        world.a.write(3).await
    });
    job.await?;
    world.audit(1, Claim::NotCommitted).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs PostgreSQL and Redis"]
async fn id_that_is_reused_after_a_crash_proves_nothing() -> Result<()> {
    // Without the WAL writer, nothing of the transaction reaches the disk before the crash.
    let mut postgres = Service::postgres();
    let world = World::on(&postgres).await?;
    world.sql("ALTER SYSTEM SET wal_writer_delay = '10s'").await?;
    world.sql("SELECT pg_reload_conf()").await?;
    for attempt in 1.. {
        world.a.touch(world.a.client.lock("a")).await?;
        world.line.break_next_commit_and_freeze(Fault::CutBefore);
        let (tell, id) = oneshot::channel();
        let write = world.a.client.lock("a").transaction(&world.a.fenced(), async |tx| {
            anyhow::Ok(tell.send(query(tx, "SELECT txid_current() AS value", &[]).await?).is_ok())
        });
        let (write, id) = (tokio::spawn(write), id.await?);
        with_timeout("the commit", world.line.until_frozen()).await;
        postgres.restart();
        for row in 0..5 {
            world.sql(format!("INSERT INTO ledger VALUES ({attempt}{row})")).await?;
        }
        let reuse = format!("SELECT count(*) WHERE txid_status({id}) = 'committed'");
        let is_reused = world.sql(reuse).await? == 1;
        world.line.thaw();
        assert_eq!(Claim::of(&write.await?), Claim::NotCommitted);
        // A background process can flush the transaction's ID just in time.
        if is_reused {
            break;
        }
        assert!(attempt < 10, "the ID is never reused");
    }
    Ok(())
}

/// The primary commits and dies without a reply. The client reaches the standby before its promotion.
async fn fail_over_during_commit(is_replicated: bool) -> Result<()> {
    let mut primary = Service::postgres();
    let mut world = World::on(&primary).await?;
    world.a.write(2).await?;
    let replication = Line::to(primary.port()).await;
    let standby = Service::postgres_standby(replication.port);
    let standby_url = world.url_at(standby.port());
    world.admin = connect(&standby_url, 4).await?;
    world.b = Host::connect(&world.redis.url(), &standby_url, 4).await?;
    if !is_replicated {
        replication.freeze();
    }

    world.line.break_next_commit_and_freeze(Fault::CutAfter);
    let write = tokio::spawn(world.a.write(1));
    world.line.until_commit_is_broken().await;
    if is_replicated {
        until("replication", async || {
            world.has_committed(1).await.unwrap()
        })
        .await;
    }
    primary.kill();
    world.line.redirect(standby.port());
    world.line.thaw();
    eventually("queries to the standby", || {
        world.line.outcome_queries() > 2
    })
    .await;
    assert!(!write.is_finished(), "a standby can be behind");
    world.sql("SELECT pg_promote()").await?;

    let expected = match is_replicated {
        true => Claim::Committed,
        false => Claim::NotCommitted,
    };
    world.expect(expected, &write.await?).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs PostgreSQL and Redis"]
async fn commit_that_survives_a_failover_is_ok() -> Result<()> {
    fail_over_during_commit(true).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs PostgreSQL and Redis"]
async fn commit_that_a_failover_loses_is_an_error() -> Result<()> {
    fail_over_during_commit(false).await
}
