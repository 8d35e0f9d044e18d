//! The pool of the example for Diesel.

use anyhow::Result;
use diesel::connection::CacheSize;
use diesel_async::{AsyncConnection, SimpleAsyncConnection};

use crate::deposit;
use crate::example::Db;
use crate::fixture::{Claim, Host, World};
use crate::library::read;
use crate::line::Fault;

#[tokio::test]
#[ignore = "needs PostgreSQL and Redis"]
async fn write_does_not_end_the_transaction_of_a_test() -> Result<()> {
    let world = World::new().await?;
    let db = Db::new(&world.direct_url(), 1)?;
    db.0.get().await?.begin_test_transaction().await?;
    assert!(deposit(&world.a.client, &db, 1, 5).await.is_err());
    db.0.get().await?.batch_execute("UPDATE account SET balance = 1").await?;
    assert_eq!(world.sql("SELECT max(balance) FROM account").await?, 0);
    Ok(())
}

/// Returns the sum of a column of `pg_prepared_statements`, for lockwright's statements on one connection.
async fn sum_of_prepared(host: &Host, column: &str) -> Result<i64> {
    let sum = format!(
        "SELECT coalesce(sum({column}), $1)::bigint AS value FROM pg_prepared_statements
        WHERE statement ~ '[t]xid_current|[r]elnamespace'"
    );
    read(&host.pool, sum.leak(), 0).await
}

#[tokio::test]
#[ignore = "needs PostgreSQL and Redis"]
async fn fence_is_not_planned_for_each_write() -> Result<()> {
    let world = World::new().await?;
    let host = world.small_host().await?;
    for id in 0..20 {
        host.write(id).await?;
    }
    // PostgreSQL plans the fence and the check five times each, before it keeps their plans.
    assert_eq!(sum_of_prepared(&host, "custom_plans").await?, 2 * 5);
    assert_eq!(sum_of_prepared(&host, "generic_plans").await?, 2 * 15);
    Ok(())
}

/// Its text differs for each commit, and Diesel's cache has no limit.
#[tokio::test]
#[ignore = "needs PostgreSQL and Redis"]
async fn lookup_of_a_commit_is_not_cached() -> Result<()> {
    let world = World::new().await?;
    let host = world.small_host().await?;
    world.line.break_next_commit(Fault::CutAfter);
    world.expect(Claim::Committed, &host.write(1).await).await?;
    assert_eq!(sum_of_prepared(&host, "1").await?, 0);
    Ok(())
}

#[tokio::test]
#[ignore = "needs PostgreSQL and Redis"]
async fn connection_without_a_cache_can_discard_its_statements() -> Result<()> {
    let world = World::new().await?;
    let host = world.small_host().await?;
    host.pool.0.get().await?.set_prepared_statement_cache_size(CacheSize::Disabled);
    for id in 1..4 {
        host.write(id).await?;
        assert_eq!(sum_of_prepared(&host, "1").await?, 0);
        host.pool.0.get().await?.batch_execute("DISCARD ALL").await?;
    }
    world.audit(3, Claim::Committed).await
}

/// Only Linux has socket filters, and `tcp_user_timeout`.
#[cfg(target_os = "linux")]
#[tokio::test]
#[ignore = "needs PostgreSQL and Redis"]
async fn connection_to_a_vanished_host_is_replaced() -> Result<()> {
    use socket2::{SockFilter, SockRef};
    use support::time::with_timeout_after;
    use tokio::io::copy_bidirectional;
    use tokio::net::{TcpListener, TcpStream};
    use tokio::sync::oneshot;

    use crate::fixture::SECOND;

    /// The BPF instruction `ret #0`. The kernel then drops each packet without acknowledging it.
    const DROP_ALL: SockFilter = SockFilter::new(0x06, 0, 0, 0);

    let world = World::new().await?;
    let (listener, line) = (TcpListener::bind("127.0.0.1:0").await?, world.line.port);
    let db = Db::new(&world.url_at(listener.local_addr()?.port()), 1)?;
    let (vanish, vanishes) = oneshot::channel::<oneshot::Sender<()>>();
    tokio::spawn(async move {
        let accept = async || {
            let client = listener.accept().await?.0;
            anyhow::Ok((client, TcpStream::connect(("127.0.0.1", line)).await?))
        };
        let (mut first, mut server) = accept().await?;
        let has_vanished = tokio::select! {
            _ = copy_bidirectional(&mut first, &mut server) => panic!("the connection has closed"),
            reply = vanishes => reply?,
        };
        SockRef::from(&first).attach_filter(&[DROP_ALL])?;
        drop((server, has_vanished));
        let (mut second, mut server) = accept().await?;
        anyhow::Ok(copy_bidirectional(&mut second, &mut server).await?)
    });

    let write = world.a.client.lock("a").transaction(&db, async |_| {
        let (has_vanished, vanished) = oneshot::channel();
        vanish.send(has_vanished).expect("the proxy runs");
        let _ = vanished.await;
        anyhow::Ok(())
    });
    assert!(write.await.is_err());
    let recovery = async { while deposit(&world.a.client, &db, 1, 5).await.is_err() {} };
    with_timeout_after("a new connection", 10 * SECOND, recovery).await;
    Ok(())
}
