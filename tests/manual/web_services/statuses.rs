//! The statuses of the guide's `write` that `forms` does not cause, and what it logs.

use support::database::{Servers, create_tables, until};
use support::logs;

use super::deployment::Deployment;
use super::*;

async fn start() -> Result<(Servers, PgPool)> {
    let servers = Servers::start().await?;
    create_tables(&servers.database, &["writing.md", "web-services.md"]).await?;
    let pool = PgPool::connect(&servers.database_url).await?;
    Ok((servers, pool))
}

#[tokio::test]
#[ignore = "needs Redis and PostgreSQL"]
async fn test_of_an_outage_passes() -> Result<()> {
    let (_servers, pool) = start().await?;
    write_does_not_start_during_an_outage(pool).await
}

#[tokio::test]
#[ignore = "needs Redis and PostgreSQL"]
async fn refusal_after_a_change_commits_that_change() -> Result<()> {
    let ((servers, pool), client) = (start().await?, Client::connect("memory://").await?);
    let status = write(client.lock("seat:7"), &pool, async |tx| {
        insert_booking(tx, 7, 1).await?;
        Ok(StatusCode::CONFLICT)
    });
    assert_eq!(status.await, 409);
    assert_eq!(
        servers.database.query("SELECT FROM booking", &[]).await?.len(),
        1
    );
    Ok(())
}

/// Nothing can make `book` panic, so this is its work with a panic added.
#[tokio::test]
#[ignore = "needs Redis and PostgreSQL"]
async fn panic_rolls_back_and_reaches_the_handler() -> Result<()> {
    let ((_servers, pool), client) = (start().await?, Client::connect("memory://").await?);
    let (lock, own_pool) = (client.lock("seat:7"), pool.clone());
    let handler = tokio::spawn(async move {
        write(lock, &own_pool, async |tx| {
            insert_booking(tx, 7, 1).await?;
            panic!("the work has panicked")
        })
        .await
    });
    assert!(handler.await.unwrap_err().is_panic());
    assert_eq!(book(State((client, pool)), Path((7, 2))).await, 200);
    Ok(())
}

#[tokio::test]
#[ignore = "needs Redis and PostgreSQL"]
async fn failed_payment_is_logged_once_although_its_caller_has_hung_up() -> Result<()> {
    let (deployment, client) = (
        Deployment::start().await?,
        Client::connect("memory://").await?,
    );
    let servers = &deployment.servers;
    let pause_and_refuse = "ALTER TABLE booking ADD CONSTRAINT not_recorded
        CHECK (pg_advisory_xact_lock_shared(1)::text <> '')";
    servers.database.batch_execute(pause_and_refuse).await?;
    let state = (
        client.clone(),
        PgPool::connect(&servers.database_url).await?,
    );
    let _collecting = logs::collect();
    tokio::select! {
        status = pay(State(state), Path((7, 1))) => panic!("{status}"),
        blocked = servers.until_blocked(1) => blocked?,
    }
    deployment.resume_commits().await?;
    let count = || logs::thread_lines().iter().filter(|it| it.contains("not_recorded")).count();
    until("the log", async || Ok(count() > 0)).await?;
    client.close().await;
    assert_eq!(count(), 1, "{:?}", logs::thread_lines());
    Ok(())
}
