//! A nested transaction of SeaORM outlives the work, and commits after the call has returned.

use std::future::{pending, ready};

use anyhow::{Result, bail};
use futures_util::future::poll_immediate;
use sea_orm::{ConnectionTrait, DatabaseTransaction, TransactionTrait};
use tokio::sync::oneshot;

use crate::fixture::{Claim, World, increment, until};
use crate::library::is_duplicate;

/// Fails with a code that could be the rejection of a commit, once the test stops blocking write 1.
const FAIL_LATER: &str = "SELECT pg_advisory_xact_lock(1); INSERT INTO account VALUES (1, 0, 0)";

/// Makes write 1, which sends a nested transaction away, and then runs `last`.
async fn write(
    world: &World,
    send: oneshot::Sender<DatabaseTransaction>,
    last: impl AsyncFnOnce(&DatabaseTransaction) -> Result<()>,
) -> Result<()> {
    let write = world.a.cache.write(&0).transaction(&world.a.fenced(), async |tx| {
        increment(tx, 1, ready(Ok(()))).await?;
        send.send(tx.begin().await?).expect("the test receives it");
        last(tx).await
    });
    write.await
}

/// Uses `nested` as late as it can, which is after the write has ended its transaction or its savepoint.
async fn commit_late(world: &World, nested: DatabaseTransaction) -> Result<()> {
    let has_ended = "state LIKE 'idle in%' AND query ~ '^(ROLLBACK|RELEASE)'";
    until("the end of the write", async || {
        world.sessions(has_ended).await > 0
    })
    .await;
    let _ = nested.execute_unprepared("UPDATE account SET balance = 1 WHERE id = 1").await;
    let _ = nested.commit().await;
    world.until_idle().await;
    assert_eq!(
        world.sql("SELECT balance FROM account WHERE id = 1").await?,
        0
    );
    Ok(())
}

/// Runs a `statement` of `FAIL_LATER` until it is blocked, and drops it.
async fn cancel_failing_statement(world: &World, statement: impl Future) -> Result<()> {
    tokio::select! {
        _ = statement => bail!("the statement was not blocked"),
        () = world.until_commit_is_blocked() => Ok(()),
    }
}

/// Lets the work end, and polls `statement` once while the final check occupies the connection. So the
/// statement runs between that check and the commit, if it is polled right after the write.
async fn queue_behind_the_check(world: &World, statement: impl Future + Unpin) {
    world.line.until_frozen().await;
    assert!(poll_immediate(statement).await.is_none());
    world.line.thaw();
}

async fn freeze_at_the_check(world: &World) -> Result<()> {
    world.line.freeze_at_request(1);
    Ok(())
}

#[tokio::test]
#[ignore = "needs PostgreSQL and Redis"]
async fn nested_transaction_loses_no_write() -> Result<()> {
    let (world, (send, nested)) = (World::new().await?, oneshot::channel());
    let result = write(&world, send, async |_| Ok(())).await;
    assert!(world.has_committed(1).await?);
    commit_late(&world, nested.await?).await?;
    world.expect(Claim::Committed, &result).await
}

#[tokio::test]
#[ignore = "needs PostgreSQL and Redis"]
async fn nested_transaction_commits_nothing_after_an_error() -> Result<()> {
    let (world, (send, nested)) = (World::new().await?, oneshot::channel());
    let result = write(&world, send, async |_| bail!("declined")).await;
    commit_late(&world, nested.await?).await?;
    world.expect(Claim::NotCommitted, &result).await
}

#[tokio::test]
#[ignore = "needs PostgreSQL and Redis"]
async fn nested_transaction_commits_nothing_after_a_hang_up() -> Result<()> {
    let (world, (send, nested)) = (World::new().await?, oneshot::channel());
    let nested = tokio::select! {
        result = write(&world, send, async |_| pending().await) => panic!("{result:?}"),
        nested = nested => nested?,
    };
    commit_late(&world, nested).await?;
    world.audit(1, Claim::NotCommitted).await
}

#[tokio::test]
#[ignore = "needs PostgreSQL and Redis"]
async fn nested_transaction_commits_nothing_after_a_rejected_commit() -> Result<()> {
    let (world, (send, nested)) = (World::new().await?, oneshot::channel());
    world.sql("INSERT INTO ledger VALUES (1)").await?;
    let result = write(&world, send, async |_| Ok(())).await;
    assert!(is_duplicate(&result.unwrap_err()));
    commit_late(&world, nested.await?).await?;
    world.sql("DELETE FROM ledger").await?;
    world.audit(1, Claim::NotCommitted).await
}

#[tokio::test]
#[ignore = "needs PostgreSQL and Redis"]
async fn error_of_a_cancelled_statement_does_not_replace_the_rollback() -> Result<()> {
    let (world, (send, nested)) = (World::new().await?, oneshot::channel());
    let blocker = world.block_commit(1).await?;
    let result = write(&world, send, async |tx| {
        cancel_failing_statement(&world, tx.execute_unprepared(FAIL_LATER)).await?;
        bail!("declined")
    });
    let result = result.await;
    drop(blocker);
    commit_late(&world, nested.await?).await?;
    world.expect(Claim::NotCommitted, &result).await
}

#[tokio::test]
#[ignore = "needs PostgreSQL and Redis"]
async fn nested_failure_after_the_final_check_fails_the_write() -> Result<()> {
    let (world, (send, nested)) = (
        World::new().await?,
        oneshot::channel::<DatabaseTransaction>(),
    );
    let fail = async {
        let nested = nested.await?;
        {
            let mut statement = nested.execute_unprepared("SELECT 1 / 0");
            queue_behind_the_check(&world, &mut statement).await;
            assert!(statement.await.is_err());
        }
        commit_late(&world, nested).await
    };
    let (result, failed) = tokio::join!(
        biased;
        write(&world, send, async |_| freeze_at_the_check(&world).await),
        fail
    );
    failed?;
    world.expect(Claim::NotCommitted, &result).await
}

/// The commit then returns that statement's error, without having been sent.
#[tokio::test]
#[ignore = "needs PostgreSQL and Redis"]
async fn cancelled_nested_statement_is_not_taken_for_a_rejected_commit() -> Result<()> {
    let (world, (send, nested)) = (
        World::new().await?,
        oneshot::channel::<DatabaseTransaction>(),
    );
    let blocker = world.block_commit(1).await?;
    let fail = async {
        let nested = nested.await?;
        let mut statement = nested.execute_unprepared(FAIL_LATER);
        queue_behind_the_check(&world, &mut statement).await;
        cancel_failing_statement(&world, statement).await?;
        drop(blocker);
        anyhow::Ok(nested)
    };
    let (result, nested) = tokio::join!(
        biased;
        write(&world, send, async |_| freeze_at_the_check(&world).await),
        fail
    );
    commit_late(&world, nested?).await?;
    world.expect(Claim::NotCommitted, &result).await
}
