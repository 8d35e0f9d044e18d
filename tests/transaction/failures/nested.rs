//! The work uses its library's own nested transaction.

use std::future::{pending, ready};

use anyhow::{Result, anyhow};
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use tokio::sync::oneshot;

use crate::fixture::{Abandoned, Claim, Host, World, increment};
use crate::library::{ABANDONED, Connection, nest};

const DEPOSIT: &str = "UPDATE account SET balance = balance + 1 WHERE id = 1";

async fn deposits(world: &World) -> Result<i64> {
    world.sql("SELECT balance FROM account WHERE id = 1").await
}

/// Makes the write `id`, and then runs `last` in its transaction.
async fn write(
    host: &Host,
    id: i64,
    last: impl AsyncFnOnce(&mut Connection) -> Result<()>,
) -> Result<()> {
    let write = host.cache.write(&0).transaction(&host.fenced(), async |tx| {
        increment(tx, id, ready(Ok(()))).await?;
        last(tx).await
    });
    write.await
}

/// Returns a future that never ends, and a receiver that completes when it has started.
fn hang() -> (BoxFuture<'static, Result<()>>, oneshot::Receiver<()>) {
    let (enter, entered) = oneshot::channel();
    let hang = async { enter.send(()).map(|()| pending()).unwrap().await };
    (hang.boxed(), entered)
}

#[tokio::test]
#[ignore = "needs PostgreSQL and Redis"]
async fn finished_one_commits_only_with_the_write() -> Result<()> {
    let world = World::new().await?;
    let declined = write(&world.a, 2, async |tx| {
        nest(tx, DEPOSIT, ready(Ok(())).boxed()).await?;
        Err(anyhow!("declined"))
    });
    assert_eq!(declined.await.unwrap_err().to_string(), "declined");
    world.audit(2, Claim::NotCommitted).await?;
    assert_eq!(deposits(&world).await?, 0);

    let result = write(&world.a, 1, async |tx| {
        nest(tx, DEPOSIT, ready(Ok(())).boxed()).await
    })
    .await;
    world.expect(Claim::Committed, &result).await?;
    assert_eq!(deposits(&world).await?, 1);
    Ok(())
}

#[tokio::test]
#[ignore = "needs PostgreSQL and Redis"]
async fn failed_one_leaves_the_write_intact() -> Result<()> {
    let world = World::new().await?;
    let result = write(&world.a, 1, async |tx| {
        assert!(nest(tx, "SELECT 1 / 0", ready(Ok(())).boxed()).await.is_err());
        assert!(nest(tx, DEPOSIT, ready(Err(anyhow!("declined"))).boxed()).await.is_err());
        Ok(())
    });
    world.expect(Claim::Committed, &result.await).await?;
    assert_eq!(deposits(&world).await?, 0);
    Ok(())
}

#[tokio::test]
#[ignore = "needs PostgreSQL and Redis"]
async fn abandoned_one_gives_a_true_result() -> Result<()> {
    let world = World::new().await?;
    let (hang, entered) = hang();
    let result = write(&world.a, 1, async |tx| {
        tokio::select! {
            result = nest(tx, DEPOSIT, hang) => panic!("it has not hung: {result:?}"),
            _ = entered => Ok(()),
        }
    });
    let (claim, expected) = match ABANDONED {
        Abandoned::IsRolledBack => (Claim::Committed, 0),
        Abandoned::IsCommitted => (Claim::Committed, 1),
        Abandoned::FailsTheWrite => (Claim::NotCommitted, 0),
    };
    world.expect(claim, &result.await).await?;
    assert_eq!(deposits(&world).await?, expected);
    Ok(())
}

#[tokio::test]
#[ignore = "needs PostgreSQL and Redis"]
async fn work_can_abandon_one_during_each_request() -> Result<()> {
    let world = World::new().await?;
    let host = world.small_host().await?;
    for id in 1.. {
        let mut has_finished = false;
        let result = write(&host, id, async |tx| {
            world.line.freeze_at_request(id as usize);
            tokio::select! {
                biased;
                result = nest(tx, DEPOSIT, ready(Ok(())).boxed()) => has_finished = result.is_ok(),
                () = world.line.until_frozen() => {}
            }
            world.line.thaw();
            Ok(())
        });
        let claim = Claim::of(&result.await);
        world.audit(id, claim).await?;
        // If a nested `begin` is cancelled, sqlx and SeaORM roll back the outer transaction.
        let has_ended = id == 1 && matches!(ABANDONED, Abandoned::IsRolledBack);
        assert_eq!(claim == Claim::Unknown, has_ended, "request {id}");
        assert_eq!(world.has_committed(id).await?, claim == Claim::Committed);
        if has_finished {
            assert!(id > 3, "it was abandoned only {} times", id - 1);
            assert_eq!(claim, Claim::Committed);
            break;
        }
    }
    Ok(())
}

/// With one connection, the next write would commit whatever the rollback has left.
#[tokio::test]
#[ignore = "needs PostgreSQL and Redis"]
async fn hang_up_within_one_rolls_back_all_levels() -> Result<()> {
    let world = World::new().await?;
    let (host, (hang, entered)) = (world.small_host().await?, hang());
    tokio::select! {
        result = write(&host, 1, async |tx| nest(tx, DEPOSIT, hang).await) => panic!("{result:?}"),
        _ = entered => {}
    }
    world.until_idle().await;
    host.write(2).await?;
    world.audit(2, Claim::Committed).await?;
    world.audit(1, Claim::NotCommitted).await?;
    assert_eq!(deposits(&world).await?, 0);
    Ok(())
}
