//! Fencing tokens keep rising across a loss of data.

use lockwright::LockError;
use support::proxy::Proxy;
use support::server::Server;
use support::time::with_timeout;

use crate::Result;
use crate::harness::{command, connect};

/// The replacement server's clock is effectively one hour behind.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs Redis"]
async fn tokens_increase_when_the_server_clock_is_behind() -> Result {
    let (first, second) = (Server::start(), Server::start());
    let proxy = Proxy::to(first.port());
    let client = connect(proxy.url()).await;
    let in_an_hour = client.lock("a").await?.token() + 3_600_000_000;
    command(&first, &format!("HSET lockwright:{{a}} token {in_an_hour}"));
    let before = client.lock("a").await?.token();
    assert!(before > in_an_hour);
    let others = [
        client.lock("b").await?.token(),
        client.lock("c").await?.token(),
    ];
    assert!(
        others[0] > before && others[0] == others[1],
        "different names should share a token floor instead of advancing it: {others:?}"
    );
    proxy.redirect_after(0, second.port());
    proxy.disconnect();
    for name in ["a", "b", "c"] {
        assert!(with_timeout("the lock", client.lock(name).lock()).await?.token() > others[0]);
    }
    Ok(())
}

/// A local handoff sends no request, so it continues the token range of a hold that is already lost.
#[tokio::test]
#[ignore = "needs Redis"]
async fn new_grants_rise_after_a_key_is_deleted_and_a_stale_local_handoff_is_fenced() -> Result {
    let server = Server::start();
    let client = connect(server.url() + "?lease=600s").await;
    let other = connect(server.url()).await;
    let first = client.lock("a").await?;
    let first_token = first.token();
    let local_waiter = tokio::spawn(client.lock("a").lock());
    tokio::task::yield_now().await;

    command(&server, "DEL lockwright:{a}");
    let granted = other.lock("a").await?;
    other.fenced("a").set(granted.token(), "new").await?;
    drop(first);
    let handed_off = with_timeout("the local handoff", local_waiter).await??;

    assert!(first_token < handed_off.token() && handed_off.token() < granted.token());
    let stale_write = client.fenced("a").set(handed_off.token(), "stale").await;
    assert_eq!(stale_write, Err(LockError::Lost));
    assert_eq!(handed_off.unlock().await, Err(LockError::Lost));
    Ok(())
}

/// The hold is reclaimed under the token of the local handoff, which the server has never seen.
#[tokio::test]
#[ignore = "needs Redis"]
async fn tokens_rise_through_local_handoffs_around_a_flush() -> Result {
    let server = Server::start();
    let (client, other) = tokio::join!(connect(server.url()), connect(server.url()));
    let mut guard = client.lock("a").await?;
    for _ in 0..2 {
        let (token, local_waiter) = (guard.token(), tokio::spawn(client.lock("a").lock()));
        tokio::task::yield_now().await;
        drop(guard);
        guard = with_timeout("the local handoff", local_waiter).await??;
        assert!(guard.token() > token);
        command(&server, "FLUSHALL");
        assert!(other.lock("a").try_lock().await?.is_none());
    }
    let token = guard.token();
    guard.unlock().await?;
    assert!(other.lock("a").await?.token() > token);
    Ok(())
}
