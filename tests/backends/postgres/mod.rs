//! PostgreSQL: faults, transaction fencing and connection pooling.
//!
//! The submodules test one guarantee each, and share the helpers in [`database`].

mod advisory_locks;
mod connecting;
mod database;
#[cfg(feature = "cli")]
mod doctor;
mod durability;
mod handoffs;
mod maintenance;
mod pgpool;
mod pipelining;
mod poolers;
mod schema;
mod sockets;
mod split_reads;
mod stalls;
#[cfg(feature = "tls")]
mod tls;
mod tokens;
mod transactions;
mod waiters;

use client_support::clients::{wait_for_waiters, wait_until_no_locks};
use lockwright::Client;
use support::fence::{Fence, Writer};
use support::proxy::{Direction, Proxy};
use support::service::Service;
use support::time::{with_timeout, within};

pub use self::handoffs::POLLING_PERIOD;
use crate::harness::RECHECK_ALLOWANCE;
use crate::scenarios::run_fault_scenarios;
use crate::{MILLI, Result};

#[test]
#[ignore = "long: run by scripts/nightly services"]
fn survives_faults_nightly() -> Result {
    run_fault_scenarios("postgres::survives_faults_nightly", Service::postgres)
}

/// The next holder waits for a fenced transaction even if the lock was lost. A transaction that
/// runs the fence after the loss fails.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs PostgreSQL"]
async fn fenced_transaction_cannot_commit_after_handoff() -> Result {
    use tokio_postgres::{IsolationLevel, NoTls};
    let server = Service::postgres();
    let (client, other) = (
        Client::connect(server.url()).await?,
        Client::connect(server.url()).await?,
    );
    let (mut database, connection) = tokio_postgres::connect(&server.url(), NoTls).await?;
    tokio::spawn(connection);
    for level in [
        IsolationLevel::ReadCommitted,
        IsolationLevel::RepeatableRead,
        IsolationLevel::Serializable,
    ] {
        let guard = client.lock_all(["a", "b"]).await?;
        let fence = guard.fence()?;
        let transaction = database.build_transaction().isolation_level(level).start().await?;
        transaction.batch_execute(&fence).await?;
        for lock in other.inspect("*").await? {
            other.force_release(&lock).await?;
        }
        let next = tokio::spawn(other.lock("a").lock());
        with_timeout("the loss notification", guard.lost()).await;
        wait_for_waiters(&other, "a", 1).await;
        assert!(!next.is_finished());
        transaction.commit().await?;
        let next = with_timeout("the handoff", next).await??;

        let stale = database.build_transaction().isolation_level(level).start().await?;
        let refused = stale.batch_execute(&fence).await.expect_err("a stale fence should fail");
        assert_eq!(refused.code().map(|code| code.code()), Some("LW001"));
        drop(stale);

        // The fence must also fail if the snapshot was taken while the lock was still held.
        let stale = database.build_transaction().isolation_level(level).start().await?;
        stale.batch_execute("SELECT FROM lockwright.ticket").await?;
        let fence = next.fence()?;
        next.unlock().await?;
        assert!(stale.batch_execute(&fence).await.is_err());
    }
    let memory_guard = Client::connect("memory://").await?.lock("a").await?;
    assert!(matches!(
        memory_guard.fence(),
        Err(lockwright::LockError::Refused(_))
    ));
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs PostgreSQL"]
async fn fenced_hold_is_not_handed_off_locally() -> Result {
    let database = database::Database::start().await?;
    let client = database.client().await?;
    let guard = client.lock("a").await?;
    let fence = guard.fence()?;
    let mut next = Box::pin(client.lock("a").lock());
    assert!(futures_util::FutureExt::now_or_never(&mut next).is_none());
    database.execute(&format!("BEGIN; {fence}")).await?;
    drop(guard);
    tokio::select! {
        _ = &mut next => panic!("the next task acquired the lock during a fenced transaction"),
        () = wait_for_waiters(&client, "a", 1) => {}
    }
    database.execute("COMMIT").await?;
    let _next = with_timeout("the handoff", next).await?;
    assert!(database.execute(&fence).await.is_err());
    Ok(())
}

/// A replacement server could admit a writer without notifying this reader.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs PostgreSQL"]
async fn cached_value_expires_when_the_server_is_unresponsive() -> Result {
    let server = Service::postgres();
    let proxy = Proxy::to(server.port());
    let reader = Client::connect(server.url_at(proxy.port())).lease(60 * 1000 * MILLI).await?;
    let cached = reader.rw_lock("a").cached();
    let value = cached.get(async { anyhow::Ok(()) }).await?;
    proxy.black_hole(Direction::ToServer);
    within(RECHECK_ALLOWANCE + 1000 * MILLI, cached.changed(&value)).await;
    Ok(())
}

/// Transaction pooling does not deliver notifications, so waiters poll.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs PostgreSQL"]
async fn works_behind_pgbouncer() -> Result {
    let server = Service::postgres();
    let pool = Service::pgbouncer(&server);
    let clients =
        futures_util::future::try_join_all((0..4).map(async |_| Client::connect(pool.url()).await))
            .await?;
    let resource = Fence::start();
    let work = clients.iter().map(async |client| {
        for _ in 0..2 {
            let guard = with_timeout("the lock", client.lock("a").lock()).await?;
            assert!(Writer::to(resource.port()).write("a", guard.token().try_into()?));
            guard.unlock().await?;
        }
        anyhow::Ok(())
    });
    futures_util::future::try_join_all(work).await?;
    assert_eq!(resource.cell("a").accepted, 8);
    wait_until_no_locks(&clients[0]).await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs PostgreSQL"]
async fn resume_waits_for_a_fenced_transaction() -> Result {
    let database = database::Database::start().await?;
    let client = database.client().await?;
    let guard = client.lock("a").await?;
    database.execute(&format!("BEGIN; {}", guard.fence()?)).await?;
    let handle = guard.detach(60_000 * MILLI).await?;
    let mut resume = Box::pin(client.resume(&handle));
    assert!(tokio::time::timeout(500 * MILLI, &mut resume).await.is_err());
    database.execute("COMMIT").await?;
    Ok(resume.await?.unlock().await?)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs PostgreSQL"]
async fn overtaken_fenced_write_is_not_a_loss() -> Result {
    let database = database::Database::start().await?;
    let value = database.client().await?.fenced("a");
    value.set(1, "later").await?;
    database.execute("UPDATE lockwright.fenced SET number = 100").await?;
    value.set(1, "earlier").await?;
    assert_eq!(value.peek().await?.as_deref(), Some("later"));
    Ok(())
}
