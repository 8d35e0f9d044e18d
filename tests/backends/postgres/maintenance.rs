//! Expired rows, and notifications that a pooler drops.

use lockwright::Client;
use support::service::Service;
use support::time::with_timeout;
use tokio::time::sleep;

use super::database::{Database, session};
use crate::{MILLI, Result};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs PostgreSQL"]
async fn expired_rows_are_swept_unless_fenced() -> Result {
    let database = Database::start().await?;
    let client = database.client().await?;
    client.lock("kept").await?.keep_for(600_000 * MILLI).await?;
    let transaction = session(&database.server).await?;
    let guard = client.lock("fenced").await?;
    transaction.batch_execute(&format!("BEGIN; {}", guard.fence()?)).await?;
    client.close().await;

    let sweeper = Client::connect(database.server.url()).lease(1000 * MILLI).await?;
    database.execute(
        "SELECT lockwright.lock_v1('acquire', 'lockwright/mail:' || n, 'dead:' || n, 1, 1, 1, '', 1)
        FROM generate_series(1, 300) n",
    ).await?;
    with_timeout("the sweep", async {
        while database.value::<i64>("SELECT count(*) FROM lockwright.ticket").await? > 2 {
            sweeper.ping().await?;
            sleep(50 * MILLI).await;
        }
        anyhow::Ok(())
    })
    .await?;
    for name in ["kept", "fenced"] {
        assert!(sweeper.lock(name).try_lock().await?.is_none(), "{name}");
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs PostgreSQL"]
async fn inspect_shows_a_holder_until_its_fenced_transaction_ends() -> Result {
    let database = Database::start().await?;
    let client = database.client().await?;
    let transaction = session(&database.server).await?;
    let (released, expired) = (client.lock("a").await?, client.lock("b").await?);
    transaction
        .batch_execute(&format!(
            "BEGIN; {}; {}",
            released.fence()?,
            expired.fence()?
        ))
        .await?;
    database
        .execute("UPDATE lockwright.ticket SET ends = now() WHERE lock = 'lockwright/b'")
        .await?;
    released.unlock().await?;

    let locks = client.inspect("*").await?;
    let remaining: Vec<_> = locks.iter().map(|lock| lock.holders[0].left).collect();
    assert_eq!(remaining, [Some(std::time::Duration::ZERO); 2]);
    transaction.batch_execute("COMMIT").await?;
    assert_eq!(client.inspect("*").await?, []);
    Ok(())
}

/// Such a name is read by a query of its own, which must agree with the schema's function.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs PostgreSQL"]
async fn name_with_a_wildcard_is_locked_until_its_fenced_transaction_ends() -> Result {
    let database = Database::start().await?;
    let client = database.client().await?;
    let transaction = session(&database.server).await?;
    let (lock, _similar) = (client.lock("a*"), client.lock("ab").await?);
    let guard = lock.lock().await?;
    transaction.batch_execute(&format!("BEGIN; {}", guard.fence()?)).await?;
    guard.unlock().await?;

    assert!(lock.is_locked().await?);
    transaction.batch_execute("COMMIT").await?;
    assert!(!lock.is_locked().await?);
    Ok(())
}

/// The lease is so long that no renewal can reveal the waiter or the forced release.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs PostgreSQL"]
async fn holder_behind_a_pooler_notices_waiters_and_forced_releases() -> Result {
    let database = Database::start().await?;
    let pool = Service::pgbouncer(&database.server);
    let holder = Client::connect(pool.url()).lease(600_000 * MILLI).keep_free().await?;
    let other = database.client().await?;
    holder.lock("retained").await?.unlock().await?;
    with_timeout("the retained lock", other.lock("retained").lock())
        .await?
        .unlock()
        .await?;

    let cached = holder.rw_lock("cached").cached();
    cached.get(async { anyhow::Ok(()) }).await?;
    with_timeout("the cached lock", other.lock("cached").lock())
        .await?
        .unlock()
        .await?;

    let guard = holder.lock("held").await?;
    other.force_release(&other.inspect("held").await?[0]).await?;
    with_timeout("the loss", guard.lost()).await;
    Ok(())
}
