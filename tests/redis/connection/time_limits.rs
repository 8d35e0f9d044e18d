//! `connect` and timed acquires return, whichever step hangs.

use std::net::TcpListener;

use client_support::clients::wait_for_waiters;
use futures_util::FutureExt;
use lockwright::{Client, ConnectError, LockError};
use support::server::Server;
use tokio::time::Instant;

use crate::harness::connect;
use crate::{Result, SECOND};

#[tokio::test]
async fn connect_gives_up_on_a_server_that_never_replies() -> Result {
    let listener = TcpListener::bind("127.0.0.1:0")?;
    let address = listener.local_addr()?;
    for url in [
        format!("redis://{address}"),
        format!("redis://:password@{address}"),
        format!("redisson://{address}"),
        format!("redis-cluster://{address}"),
        format!("redis-sentinel://{address}/main"),
        #[cfg(feature = "tls")]
        format!("rediss://{address}"),
    ] {
        let mut connecting = Client::connect(&url).unavailable_after(2 * SECOND).into_future();
        // A client refuses to start on a paused clock.
        assert!((&mut connecting).now_or_never().is_none());
        tokio::time::pause();
        let started = Instant::now();
        let result = connecting.await;
        assert!(matches!(result, Err(ConnectError::Unavailable(_))), "{url}");
        assert!(started.elapsed() <= (2 + 3) * SECOND, "{url}");
        tokio::time::resume();
    }
    Ok(())
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn late_outage_does_not_extend_a_timed_acquire() -> Result {
    let server = Server::start();
    let holder = connect(server.url()).await;
    let client = connect(server.url() + "?unavailable_after=1h").await;
    let _guard = holder.lock("a").await?;
    let started = Instant::now();
    let waiter = tokio::spawn(client.lock("a").try_lock_for(600 * SECOND));
    wait_for_waiters(&holder, "a", 1).await;
    // Replies arrive in order, so the waiter has received its own after this one.
    client.ping().await?;
    tokio::task::yield_now().await;

    server.signal("STOP");
    tokio::time::pause();
    tokio::time::advance(580 * SECOND).await;
    assert!(matches!(waiter.await?, Err(LockError::Unavailable(_))));
    assert!(started.elapsed() <= (600 + 4) * SECOND);
    Ok(())
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn every_kind_of_lock_keeps_its_limit_on_a_hung_server() -> Result {
    let server = Server::start();
    let client = connect(server.url() + "?unavailable_after=1h").await;
    server.signal("STOP");
    tokio::time::pause();
    for limit in [0, 1, 60].map(|seconds| seconds * SECOND) {
        for lock in [
            client.lock("a"),
            client.rw_lock("b").read(),
            client.semaphore("c", 3),
            client.lock_all(["d", "e"]),
        ] {
            let started = Instant::now();
            let result = lock.try_lock_for(limit).await;
            assert!(
                matches!(result, Err(LockError::Unavailable(_))),
                "{lock:?}: {result:?}"
            );
            assert!(started.elapsed() <= limit + 4 * SECOND, "{lock:?}");
        }
    }
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn outage_delays_a_timed_multi_lock_by_at_most_a_second() -> Result {
    let client = Client::connect("memory://").await?;
    let _guard = client.lock("b").await?;
    let started = Instant::now();
    let waiter = tokio::spawn(client.lock_all(["a", "b"]).try_lock_for(SECOND / 2));
    tokio::time::sleep(SECOND / 4).await;
    client.faults()?.start_outage();
    assert!(waiter.await??.is_none());
    assert!(started.elapsed() < 2 * SECOND);
    Ok(())
}
