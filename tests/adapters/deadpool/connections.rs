//! Which connections return to deadpool's pool.

use std::future::pending;
use std::time::Duration;

use anyhow::{Result, bail};
use deadpool_postgres::tokio_postgres::NoTls;
use deadpool_postgres::{Hook, Manager, ManagerConfig, Pool, RecyclingMethod};
use support::time::{with_timeout, with_timeout_after};
use tokio::sync::{oneshot, watch};
use tokio::time::sleep;

use crate::fixture::{Claim, Host, SECOND, World};
use crate::library::{execute, is_duplicate};
use crate::line::Fault;

/// The least time that a connection gets to answer.
const REPLY_TIMEOUT: Duration = Duration::from_secs(8);

/// Each attempt has so short a limit that the connection gets only `REPLY_TIMEOUT`.
async fn expect_recovery(world: &World, host: &Host) -> Result<()> {
    let replaced = async {
        while host.with_limit(REPLY_TIMEOUT).touch(host.client.lock("other")).await.is_err() {}
    };
    with_timeout_after("a new connection", 3 * REPLY_TIMEOUT, replaced).await;
    world.audit(1, Claim::NotCommitted).await
}

/// Makes write 1 on the only connection, which goes silent at that request.
async fn go_silent_at(request: usize, recycling_method: RecyclingMethod) -> Result<()> {
    let world = World::new().await?;
    let url = world.url_at(world.line.port).parse()?;
    let manager = Manager::from_config(url, NoTls, ManagerConfig { recycling_method });
    let host = Host::new(
        world.a.client.clone(),
        Pool::builder(manager).max_size(1).build()?,
    );
    drop(host.pool.get().await?);
    world.line.freeze_at_request(request);
    tokio::select! {
        result = host.with_limit(REPLY_TIMEOUT).write(1) => panic!("the write has ended: {result:?}"),
        () = world.line.until_frozen() => world.line.silence_connections(),
    }
    expect_recovery(&world, &host).await
}

#[tokio::test]
#[ignore = "needs PostgreSQL and Redis"]
async fn connection_that_goes_silent_before_the_commit_leaves() -> Result<()> {
    let the_pools_test = go_silent_at(1, RecyclingMethod::Verified);
    let begin = go_silent_at(1, RecyclingMethod::Fast);
    let work = go_silent_at(3, RecyclingMethod::Fast);
    tokio::try_join!(the_pools_test, begin, work).map(drop)
}

#[tokio::test]
#[ignore = "needs PostgreSQL and Redis"]
async fn connection_that_goes_silent_at_the_commit_leaves() -> Result<()> {
    let world = World::new().await?;
    let host = world.small_host().await?;
    world.line.break_next_commit(Fault::SilentBefore);
    // The lookup has no other connection.
    assert_eq!(
        Claim::of(&host.with_limit(REPLY_TIMEOUT).write(1).await),
        Claim::Unknown
    );
    expect_recovery(&world, &host).await
}

#[tokio::test]
#[ignore = "needs PostgreSQL and Redis"]
async fn connection_that_has_rolled_back_or_was_rejected_stays() -> Result<()> {
    let world = World::new().await?;
    let host = world.small_host().await?;
    let pid = async || {
        let row = host.pool.get().await?.query_one("SELECT pg_backend_pid()", &[]).await?;
        anyhow::Ok(row.get::<_, i32>(0))
    };
    let before = pid().await?;
    assert!(host.write_with(1, async { bail!("declined") }, "").await.is_err());
    let rejected = host.write_with(1, async { Ok(()) }, "INSERT INTO ledger VALUES (1)").await;
    assert!(is_duplicate(&rejected.unwrap_err()));
    assert_eq!(pid().await?, before);
    Ok(())
}

/// If each attempt cancelled its connection, no write would ever succeed.
#[tokio::test]
#[ignore = "needs PostgreSQL and Redis"]
async fn connection_that_is_slow_to_open_serves_a_later_write() -> Result<()> {
    let world = World::new().await?;
    let (open, mut is_open) = watch::channel(false);
    let slow = Hook::async_fn(move |_, _| {
        let open = open.clone();
        Box::pin(async move {
            sleep(REPLY_TIMEOUT + SECOND).await;
            open.send_replace(true);
            Ok(())
        })
    });
    let pool = Pool::builder(Manager::new(world.direct_url().parse()?, NoTls)).post_create(slow);
    let host = Host::new(world.a.client.clone(), pool.max_size(1).build()?);
    assert!(host.with_limit(SECOND).write(1).await.is_err());
    with_timeout_after("the connection", REPLY_TIMEOUT, is_open.changed()).await?;
    world.expect(Claim::Committed, &host.write(1).await).await
}

/// No task can roll back then, and a later statement would join the transaction without being committed.
#[tokio::test]
#[ignore = "needs PostgreSQL and Redis"]
async fn connection_whose_runtime_ends_in_a_transaction_leaves() -> Result<()> {
    let world = World::new().await?;
    let (host, (enter, entered)) = (world.small_host().await?, oneshot::channel());
    let write = host.client.lock("a").transaction(&host.fenced(), async move |tx| {
        execute(tx, "INSERT INTO ledger VALUES (1)").await?;
        let _ = enter.send(());
        pending::<Result<()>>().await
    });
    let worker = tokio::task::spawn_blocking(move || {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        runtime.block_on(async {
            tokio::select! {
                result = write => panic!("the write has ended: {result:?}"),
                _ = entered => {}
            }
        });
    });
    with_timeout("the other runtime", worker).await?;
    host.pool
        .get()
        .await?
        .batch_execute("UPDATE account SET balance = 1 WHERE id = 1")
        .await?;
    assert_eq!(
        world.sql("SELECT balance FROM account WHERE id = 1").await?,
        1
    );
    world.audit(1, Claim::NotCommitted).await
}
