//! Clients that are created before their server is ready.

use lockwright::{Client, LockError};
use support::logs;
use support::proxy::Proxy;
use support::server::Server;
use support::time::{TEST_TIMEOUT, eventually, with_timeout};

use crate::Result;

fn count_lines(text: &str) -> usize {
    let lines = logs::thread_lines();
    lines.iter().filter(|line| line.contains(text)).count()
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn lazy_client_recovers_when_the_server_appears() -> Result {
    let server = Server::start();
    let proxy = Proxy::to(server.port());
    proxy.refuse(true);
    let _collecting = logs::collect();
    let connect = Client::connect(proxy.url()).unavailable_after(TEST_TIMEOUT);
    let client = connect.lazy()?;
    let waiter = tokio::spawn(client.lock("a").lock());
    let attempt = client.lock("b").try_lock().await;
    assert!(matches!(attempt, Err(LockError::Unavailable(_))));
    assert!(matches!(
        client.ping().await,
        Err(LockError::Unavailable(_))
    ));
    eventually("the warning", || count_lines("cannot connect") > 0).await;

    proxy.refuse(false);
    with_timeout("the lock", waiter).await??.unlock().await?;
    assert_eq!(count_lines("cannot connect"), 1);
    assert_eq!(count_lines("connected to the lock backend"), 1);
    assert_eq!(
        count_lines(&format!("server=127.0.0.1:{}", proxy.port())),
        1
    );
    assert!(client.faults().is_err(), "only memory:// simulates faults");
    Ok(())
}

/// Releases of requests that were never sent would delay `close` by `unavailable_after`.
#[tokio::test]
async fn client_that_never_connected_closes_at_once() -> Result {
    let socket = tokio::net::TcpSocket::new_v4()?;
    socket.bind("127.0.0.1:0".parse()?)?;
    let url = format!(
        "redis://{}?lease=1h&unavailable_after=1h",
        socket.local_addr()?
    );
    let client = Client::connect(url).lazy()?;
    let waiter = tokio::spawn(client.lock("a").lock());
    assert!(client.lock("b").try_lock().await.is_err());
    with_timeout("close", client.close()).await;
    assert_eq!(waiter.await?.err(), Some(LockError::Closed));
    Ok(())
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn refused_lazy_client_accepts_requests_once_a_ping_succeeds() -> Result {
    let server = Server::start();
    let url = format!("redis://shop:sesame@127.0.0.1:{}", server.port());
    let client = Client::connect(url).lazy()?;
    assert!(matches!(client.lock("a").await, Err(LockError::Refused(_))));
    let rules = [
        "ACL", "SETUSER", "shop", "on", ">sesame", "~*", "&*", "+@all",
    ];
    server.connection().ok(&rules);
    with_timeout("readiness", async {
        while client.ping().await.is_err() {
            tokio::time::sleep(crate::MILLI).await;
        }
    })
    .await;
    Ok(client.lock("a").await?.unlock().await?)
}
