//! What the migration guide tells those who leave PostgreSQL's advisory locks.

use lockwright::{Client, LockError};
use support::service::Service;
use support::time::with_timeout;
use tokio_postgres::error::SqlState;
use tokio_postgres::{Client as Session, NoTls};

use crate::{MILLI, Result};

const UPDATE: &str = "UPDATE device SET uses = uses + 1";

async fn sessions(server: &Service) -> Result<[Session; 2]> {
    let open = async || {
        let (session, connection) = tokio_postgres::connect(&server.url(), NoTls).await?;
        tokio::spawn(connection);
        session.batch_execute("SET deadlock_timeout = '50ms'").await?;
        anyhow::Ok(session)
    };
    let sessions = [open().await?, open().await?];
    sessions[0].batch_execute("CREATE TABLE device AS SELECT 0 AS uses").await?;
    Ok(sessions)
}

async fn uses(session: &Session) -> Result<i32> {
    Ok(session.query_one("SELECT uses FROM device", &[]).await?.get(0))
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn postgres_breaks_a_deadlock_only_with_its_own_locks() -> Result {
    const ADVISORY_LOCK: &str = "SELECT pg_advisory_xact_lock(7)";
    let server = Service::postgres();
    let [row_first, lock_first] = sessions(&server).await?;
    let roll_back = async || {
        row_first.batch_execute("ROLLBACK").await?;
        lock_first.batch_execute("ROLLBACK").await
    };

    row_first.batch_execute(&format!("BEGIN; {UPDATE}")).await?;
    lock_first.batch_execute(&format!("BEGIN; {ADVISORY_LOCK}")).await?;
    let (one, other) = tokio::join!(
        row_first.batch_execute(ADVISORY_LOCK),
        lock_first.batch_execute(UPDATE)
    );
    assert_eq!(
        one.and(other).unwrap_err().code(),
        Some(&SqlState::T_R_DEADLOCK_DETECTED)
    );
    roll_back().await?;

    let (client, other) = (
        Client::connect(server.url()).await?,
        Client::connect(server.url()).await?,
    );
    row_first.batch_execute(&format!("BEGIN; {UPDATE}")).await?;
    let guard = other.lock("user:7").await?;
    lock_first.batch_execute(&format!("BEGIN; {}", guard.fence()?)).await?;
    let update = lock_first.batch_execute(UPDATE);
    let give_up = async {
        let result = client.lock("user:7").timeout(1000 * MILLI).await;
        assert!(
            matches!(result, Err(LockError::TimedOut { .. })),
            "{result:?}"
        );
        row_first.batch_execute("ROLLBACK").await
    };
    with_timeout("the timeout", async { tokio::try_join!(update, give_up) }).await?;
    Ok(())
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn transaction_must_lie_within_the_lock() -> Result {
    let server = Service::postgres();
    let [writer, reader] = sessions(&server).await?;
    let lock = Client::connect(server.url()).await?.lock("user:7");

    // Released before the commit: the next holder misses the change.
    let guard = lock.lock().await?;
    writer.batch_execute(&format!("BEGIN; {UPDATE}")).await?;
    guard.unlock().await?;
    assert_eq!(lock.call(|_| uses(&reader)).await?, 0);

    // Acquired after the snapshot: it misses even a committed change.
    reader.batch_execute("BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT 1").await?;
    writer.batch_execute("COMMIT").await?;
    assert_eq!(lock.call(|_| uses(&reader)).await?, 0);
    reader.batch_execute("ROLLBACK").await?;
    assert_eq!(lock.call(|_| uses(&reader)).await?, 1);
    Ok(())
}
