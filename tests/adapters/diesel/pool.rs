//! The pool of the example for Diesel.

use anyhow::Result;
use diesel_async::{AsyncConnection, SimpleAsyncConnection};

use crate::deposit;
use crate::example::Db;
use crate::fixture::World;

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
