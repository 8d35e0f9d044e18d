//! The fenced jobs of a pool run together only if each fences a lock of its own.

use futures_util::future::try_join_all;
use lockwright::Held;
use support::database::{Servers, connect};
use tokio::time::timeout;

use super::fleet::Fleet;
use super::queue::NO_LIMIT;
use super::*;
use crate::writing_by_hand::postgres::Statements;

extracted!("docs/recipes.md", run_in_pool);

/// Its connection has no timeouts, so that it waits for as long as the test needs.
async fn write(database_url: String, held: Held) -> Result<()> {
    let mut connection = connect(&database_url).await?;
    let transaction = connection.transaction().await?;
    Statements::read()?.fence(&transaction, held.name(), held.token()).await?;
    let deploy = "INSERT INTO deployed VALUES (nextval('runs'), 1);
        SELECT pg_advisory_xact_lock_shared(1)";
    transaction.batch_execute(deploy).await?;
    Ok(transaction.commit().await?)
}

/// Waits until four jobs are in their transactions, and returns how many have passed the fence.
async fn count_running(fleet: &Fleet) -> Result<i64> {
    fleet.servers.until_blocked(4).await?;
    let running = fleet.runs().await?;
    fleet.resume(1).await?;
    Ok(running)
}

#[tokio::test]
#[ignore = "needs Redis and PostgreSQL"]
async fn jobs_that_fence_their_own_locks_run_four_at_a_time() -> Result<()> {
    let fleet = Fleet::start(Servers::start().await?).await?;
    let client = Client::connect(fleet.servers.redis.url()).await?;
    fleet.pause(1).await?;
    let url = fleet.servers.database_url.clone();
    let write = move |held| write(url, held);
    let jobs = try_join_all((0..6).map(|id| run_in_pool(&client, id, NO_LIMIT, write.clone())));
    let (_, running) = tokio::try_join!(jobs, count_running(&fleet))?;
    assert_eq!(running, 4);
    assert_eq!(fleet.deployed().await?.len(), 6);
    Ok(())
}

/// The recipe with `transaction` as its innermost call.
#[tokio::test]
#[ignore = "needs Redis and PostgreSQL"]
async fn transactions_on_their_own_locks_run_four_at_a_time() -> Result<()> {
    let fleet = Fleet::start(Servers::start().await?).await?;
    let client = Client::connect(fleet.servers.redis.url()).await?;
    let pool = PgPool::connect(&fleet.servers.database_url).await?;
    let workers = client.semaphore("workers", 4).fair();
    fleet.pause(1).await?;
    let job = async |id| {
        let parcel = client.lock(format!("parcel:{id}"));
        let write = |_| parcel.transaction(&pool, async |tx| deploy(tx, "1".into()).await);
        parcel.call(|_| workers.call(write)).await
    };
    let (_, running) = tokio::try_join!(try_join_all((0..6).map(job)), count_running(&fleet))?;
    assert_eq!(running, 4);
    assert_eq!(fleet.deployed().await?.len(), 6);
    Ok(())
}

#[tokio::test]
#[ignore = "needs Redis and PostgreSQL"]
async fn jobs_that_fence_the_pool_run_one_at_a_time() -> Result<()> {
    let fleet = Fleet::start(Servers::start().await?).await?;
    let workers = Client::connect(fleet.servers.redis.url()).await?.semaphore("workers", 4).fair();
    fleet.pause(1).await?;
    let write = |held| write(fleet.servers.database_url.clone(), held);
    let jobs = try_join_all((0..4).map(|_| workers.call_to_completion(write)));
    let (_, running) = tokio::try_join!(jobs, count_running(&fleet))?;
    assert_eq!(running, 1);
    Ok(())
}
