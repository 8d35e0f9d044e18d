//! The cost of `lock_all` and `lock_any` over many names.

use client_support::clients::{wait_for_waiters, wait_until_no_locks};
use futures_util::FutureExt;
use lockwright::Lock;
use support::progress::while_rising;
use support::proxy::Proxy;
use support::server::Server;

use crate::harness::connect;
use crate::{MILLI, Result, SECOND};

fn names(count: usize) -> impl Iterator<Item = String> {
    (0..count).map(|n| format!("{n:05}"))
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn lock_any_finds_a_name_in_a_half_free_pool_with_few_requests() -> Result {
    let server = Server::start();
    // Renewals would add to the count.
    let _half = connect(server.url() + "?lease=1h").await.lock_all(names(250)).await?;
    let pool = connect(server.url()).await.lock_any(names(500));
    // An attempt reads the hash, and a release deletes from it.
    let before = server.command_calls(&["hgetall", "hdel"]);
    for _ in 0..50 {
        pool.lock().await?.unlock().await?;
    }
    let requests = server.command_calls(&["hgetall", "hdel"]) - before;
    assert!(requests < 50 * 6, "{requests}");
    Ok(())
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn large_lock_all_waits_for_a_held_name() -> Result {
    let server = Server::start();
    let (one, other) = (connect(server.url()).await, connect(server.url()).await);
    let blocker = other.lock("00500").await?;
    let all = one.lock_all(names(1000));
    assert!(all.try_lock().await?.is_none());
    let waiter = tokio::spawn(all.lock());
    wait_for_waiters(&other, "00500", 1).await;
    blocker.unlock().await?;
    let held = || server.connection().ok(&["DBSIZE"]).int();
    let guard = while_rising(held, waiter).await??;
    assert_eq!(other.inspect("*").await?.len(), 1000);
    guard.unlock().await?;
    wait_until_no_locks(&other).await;
    Ok(())
}

/// A name is not renewed while its requests wait, so they must not all wait at once.
#[tokio::test]
#[ignore = "needs Redis"]
async fn large_lock_all_is_detached_a_few_names_at_a_time() -> Result {
    let server = Server::start();
    let client = connect(server.url() + "?lease=1h").await;
    let guard = client.lock_all(names(1000)).await?;
    let before = server.command_calls(&["hmget"]);
    let mut detach = Box::pin(guard.detach(3600 * SECOND));
    assert!(futures_util::poll!(&mut detach).is_pending());
    assert!(client.lock("later").try_lock().await?.is_some());
    let requests = server.command_calls(&["hmget"]) - before;
    assert!(requests < 100, "{requests}");
    client.resume(&detach.await?).await?.unlock().await?;
    wait_until_no_locks(&client).await;
    Ok(())
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn large_lock_all_stops_at_its_timeout() -> Result {
    let server = Server::start();
    let proxy = Proxy::to(server.port());
    let client = connect(proxy.url()).await;
    let _blocker = connect(server.url()).await.lock("03999").await?;
    proxy.delay(10 * MILLI);
    // An acquire whose time has run out before it starts would try every name once.
    tokio::time::pause();
    let mut acquire = Box::pin(client.lock_all(names(4000)).try_lock_for(100 * MILLI));
    assert!((&mut acquire).now_or_never().is_none());
    tokio::time::resume();
    assert!(acquire.await?.is_none());
    let visited = server.command_calls(&["hset"]);
    assert!((2..1000).contains(&visited), "{visited}");
    Ok(())
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn failed_lock_all_returns_after_its_names_are_free() -> Result {
    let server = Server::start();
    let proxy = Proxy::to(server.port());
    let (slow, other) = (connect(proxy.url()).await, connect(server.url()).await);
    proxy.delay(30 * MILLI);
    // The later name is amid concurrent attempts.
    for blocked in ["00002", "00012"] {
        let blocker = other.lock(blocked).await?;
        let reads = Lock::all(names(20).map(|name| slow.rw_lock(name).read()));
        assert!(reads.try_lock().await?.is_none());
        assert_eq!(other.inspect("*").await?.len(), 1);
        blocker.unlock().await?;
    }
    // The second name fails without a request, because it would be an upgrade.
    let nested = Lock::all([slow.lock("a"), slow.rw_lock("b").write()]);
    let work = async |_| {
        assert!(nested.try_lock().await?.is_none());
        assert_eq!(other.inspect("a").await?, []);
        Ok(())
    };
    slow.rw_lock("b").read().call(work).await
}
