//! A server that loses its data, or is replaced by one that never had it.

use client_support::clients::wait_until_no_locks;
use lockwright::LockError;
use support::proxy::Proxy;
use support::server::Server;
use support::time::with_timeout;

use crate::Result;
use crate::harness::{ContendedLock, command, connect};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs Redis"]
async fn holder_loses_the_lock_and_waiter_acquires_it() -> Result {
    for fault in ["restart", "FLUSHALL"] {
        let mut contended = ContendedLock::new().await?;
        match fault {
            "restart" => contended.server.restart(),
            line => drop(command(&contended.server, line)),
        }
        let next = with_timeout("the lock", contended.next).await??;
        assert!(next.token() > contended.guard.token());
        with_timeout("the loss notification", contended.guard.lost()).await;
        assert_eq!(contended.guard.unlock().await, Err(LockError::Lost));
        assert!(next.is_held());
        next.unlock().await?;
        wait_until_no_locks(&contended.holder).await;
    }
    Ok(())
}

/// The holder finishes before the next renewal would have detected the loss.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs Redis"]
async fn unlock_reports_undetected_loss() -> Result {
    let server = Server::start();
    let client = connect(server.url()).await;
    let guard = client.lock("a").await?;
    command(&server, "FLUSHALL");
    assert_eq!(guard.unlock().await, Err(LockError::Lost));
    Ok(())
}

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
async fn new_grants_rise_after_data_loss_and_a_stale_local_handoff_is_fenced() -> Result {
    let server = Server::start();
    let client = connect(server.url() + "?lease=600s").await;
    let other = connect(server.url()).await;
    let first = client.lock("a").await?;
    let first_token = first.token();
    let local_waiter = tokio::spawn(client.lock("a").lock());
    tokio::task::yield_now().await;

    command(&server, "FLUSHALL");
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
