//! Broken connections, and requests or messages that are lost, late, duplicated or invalid.

use std::time::Duration;

use futures_util::future::try_join_all;
use lockwright::{Client, LockError};
use tokio::time::{sleep, timeout};

use crate::clients::{wait_for_waiters, wait_until_no_locks};
use crate::harness::{ContendedLock, MARGIN, command, connect};
use crate::support::proxy::{Direction, Fault, Proxy};
use crate::support::server::Server;
use crate::support::slow_link::SlowLink;
use crate::support::time::{eventually, within};
use crate::{MILLI, Result, SECOND};

/// The server grants the names, but the client never receives the reply.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs Redis"]
async fn lock_all_survives_a_lost_reply() -> Result {
    let server = Server::start();
    let proxy = Proxy::to(server.port());
    let client = connect(proxy.url()).await;
    proxy.inject("\r\nall\r\n", Fault::TruncateReply(0), 1);
    within(5 * SECOND, client.lock_all(["a", "b"]).lock())
        .await?
        .unlock()
        .await?;
    assert_eq!(proxy.clear_faults(), 0);
    wait_until_no_locks(&client).await;
    Ok(())
}

/// `try_lock` sends no request while another task of the same client is waiting.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs Redis"]
async fn disconnect_does_not_fail_try_lock() -> Result {
    let server = Server::start();
    let proxy = Proxy::to(server.port());
    let (holder, client) = (connect(server.url()).await, connect(proxy.url()).await);
    let guard = holder.lock("a").await?;
    let waiter = tokio::spawn(client.lock("a").lock());
    wait_for_waiters(&holder, "a", 1).await;
    let connections = proxy.connections();
    proxy.inject("acquire", Fault::TruncateReply(0), 1);
    while proxy.connections() == connections {
        assert!(client.lock("a").try_lock().await?.is_none());
        tokio::task::yield_now().await;
    }
    guard.unlock().await?;
    waiter.await??.unlock().await?;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs Redis"]
async fn reconnect_preserves_holds_and_queue_positions() -> Result {
    // Detecting a half-open connection takes a request timeout plus a PING timeout.
    let faults = [
        ("SCRIPT FLUSH", 2),
        ("CLIENT KILL TYPE normal", 2),
        ("CLIENT KILL TYPE pubsub", 2),
        ("disconnect", 2),
        ("drop requests", 4),
        ("drop replies", 4),
    ];
    try_join_all(faults.map(|(fault, seconds)| assert_handoff_survives(fault, seconds * SECOND)))
        .await?;
    Ok(())
}

/// Applies `fault` to the holder's connection, then repeats with the waiter's.
async fn assert_handoff_survives(fault: &str, limit: Duration) -> Result {
    for side in [0, 1] {
        let contended = ContendedLock::new().await?;
        match fault {
            "disconnect" => contended.proxies[side].disconnect(),
            "drop requests" => contended.proxies[side].drop_traffic(Direction::ToServer),
            "drop replies" => contended.proxies[side].drop_traffic(Direction::ToClient),
            line => drop(command(&contended.server, line)),
        }
        contended.assert_handoff_within(limit).await?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs Redis"]
async fn polling_recovers_from_a_lost_message() -> Result {
    let contended = ContendedLock::new().await?;
    contended.proxies[1].inject("granted next", Fault::Drop, 1);
    contended.assert_handoff_within(1500 * MILLI).await?;

    // A cached read blocks the writer until the reader is notified.
    let server = Server::start();
    let proxy = Proxy::to(server.port());
    let (reader, writer) = (
        connect(proxy.url() + "?name=reader").await,
        connect(server.url()).await,
    );
    let cached = reader.rw_lock("a").cached();
    cached.get(async { Ok::<_, LockError>(()) }).await?;
    proxy.inject("wanted reader", Fault::Drop, 1);
    within(1500 * MILLI + MARGIN, writer.lock("a").lock())
        .await?
        .unlock()
        .await?;
    assert_eq!(proxy.clear_faults(), 0);

    Ok(())
}

/// A hold orphaned by a late request is released as soon as another client requests the lock.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs Redis"]
async fn late_or_duplicate_requests_do_not_affect_later_holds() -> Result {
    let calls = [Fault::Duplicate, Fault::Stall]
        .into_iter()
        .flat_map(|fault| ["acquire", "release"].map(|call| (fault, call)));
    try_join_all(calls.map(async |(fault, call)| {
        let server = Server::start();
        let proxy = Proxy::to(server.port());
        let (one, other) = (connect(proxy.url()).await, connect(server.url()).await);
        proxy.inject(call, fault, 1);
        one.lock("a").await?.unlock().await?;
        let again = one.lock("a").await?;
        assert_eq!(proxy.replay().len(), 1);
        assert!(
            other.lock("a").try_lock().await?.is_none(),
            "{fault:?} {call}"
        );
        again.unlock().await?;
        proxy.replay();
        within(SECOND + MARGIN, other.lock("a").lock())
            .await?
            .unlock()
            .await?;
        wait_until_no_locks(&other).await;
        anyhow::Ok(())
    }))
    .await?;
    Ok(())
}

/// The late acquire recreates the ticket's hold, and the late detach would give it to the handle.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs Redis"]
async fn late_requests_do_not_revive_an_expired_handle() -> Result {
    let server = Server::start();
    let proxy = Proxy::to(server.port());
    let (one, other) = (connect(proxy.url()).await, connect(server.url()).await);
    for lock in [one.rw_lock("a").write(), one.rw_lock("a").read()] {
        proxy.inject("\r\nacquire\r\n", Fault::Duplicate, 1);
        proxy.inject("\r\ndetach\r\n", Fault::Duplicate, 1);
        let handle = lock.await?.detach(SECOND).await?;
        other.rw_lock("a").write().await?.unlock().await?;
        assert_eq!(proxy.replay().len(), 2);
        assert_eq!(other.resume(&handle).await.err(), Some(LockError::Lost));
        other.rw_lock("a").write().await?.unlock().await?;
    }
    Ok(())
}

/// A size never expires, so a late pause would block every waiter for good.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs Redis"]
async fn late_resize_does_not_replace_a_later_one() -> Result {
    let cases = [Fault::Duplicate, Fault::Stall]
        .into_iter()
        .flat_map(|fault| [(0, 3), (0, 2), (5, 3), (3, 0)].map(|sizes| (fault, sizes)));
    try_join_all(cases.map(async |(fault, (late, later))| {
        let server = Server::start();
        let proxy = Proxy::to(server.port());
        let (one, other) = (connect(proxy.url()).await, connect(server.url()).await);
        let pool = other.semaphore("a", 3);
        proxy.inject("\r\nresize\r\n", fault, 1);
        one.semaphore("a", 3).resize(late).await?;
        pool.resize(later).await?;
        assert_eq!(proxy.replay().len(), 1);
        assert_eq!(pool.size().await?, later, "{fault:?} resize({late})");
        anyhow::Ok(())
    }))
    .await?;
    Ok(())
}

/// The cancelled call has never reached the server, so the later one finds no size to replace.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs Redis"]
async fn cancelled_pause_does_not_outlast_a_later_resize() -> Result {
    let server = Server::start();
    let proxy = Proxy::to(server.port());
    let (one, other) = (connect(proxy.url()).await, connect(server.url()).await);
    let (admin, pool) = (one.semaphore("a", 3), other.semaphore("a", 3));
    proxy.inject("\r\nresize\r\n", Fault::Stall, usize::MAX);
    tokio::select! {
        result = admin.resize(0) => panic!("the request was not stalled: {result:?}"),
        () = eventually("the request is sent", || proxy.captured() > 0) => {}
    }
    pool.resize(3).await?;
    assert!(!proxy.replay().is_empty());
    assert_eq!(pool.size().await?, 3);
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs Redis"]
async fn invalid_messages_are_ignored() -> Result {
    let contended = ContendedLock::new().await?;
    let mut admin = contended.server.connection();
    let ticket = admin
        .ok(&["HGETALL", "lockwright:{a}"])
        .strings()
        .swap_remove(2);
    for channel in admin.ok(&["PUBSUB", "CHANNELS"]).strings() {
        let name = channel.rsplit(':').next().unwrap();
        for text in [
            String::new(),
            "granted".to_owned(),
            format!("granted {name}:77 1 99999 0 lockwright:{{a}}"),
            format!("granted {ticket} 1 99999 0 lockwright:{{a}}"),
            format!("wanted {name}:77 lockwright:{{a}}"),
            format!("wanted {ticket} lockwright:{{a}}"),
            format!("gone {name}:77 lockwright:{{a}}"),
            "gone \u{1f512} lockwright:{{a}}".to_owned(),
            "x".repeat(1 << 16),
        ] {
            assert_eq!(admin.ok(&["PUBLISH", &channel, &text]).int(), 1);
        }
    }
    sleep(SECOND / 2).await;
    assert!(contended.guard.is_held() && !contended.next.is_finished());
    wait_for_waiters(&contended.holder, "a", 1).await;
    contended.assert_handoff_within(Duration::ZERO).await
}

/// After a pause the replies are already in the socket buffer. Treating them as timed out would
/// resend every request and overload the client again.
#[tokio::test]
#[ignore = "needs Redis"]
async fn paused_client_reads_buffered_replies() -> Result {
    let server = Server::start();
    let client = connect(server.url()).await;
    // Each execution of an acquire writes its hold.
    let before = server.command_calls(&["hset"]);
    server.signal("STOP");
    let mut locks = try_join_all((0..100).map(|n| client.lock(format!("{n}")).lock()));
    assert!(timeout(100 * MILLI, &mut locks).await.is_err());
    server.signal("CONT");
    std::thread::sleep(3 * SECOND);
    let held = locks.await?;
    assert_eq!(server.command_calls(&["hset"]) - before, 100);
    drop(held);
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs Redis"]
async fn slow_server_keeps_its_connection_and_locks() -> Result {
    let server = Server::start();
    let link = SlowLink::to(server.port());
    let client = Client::connect(link.url()).lease(24 * SECOND).await?;
    let guard = client.lock("a").await?;
    link.set_round_trip(3300 * MILLI);
    assert!(timeout(25 * SECOND, guard.lost()).await.is_err());
    guard.unlock().await?;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs Redis"]
async fn reconnects_while_a_reply_is_overdue() -> Result {
    let server = Server::start();
    let proxy = Proxy::to(server.port());
    // The response timeout follows the client's lease, and outlasts that of the lock.
    let client = Client::connect(proxy.url()).lease(60 * SECOND).await?;
    let guard = client.lock("a").lease(8 * SECOND).await?;
    let connections = proxy.connections();
    proxy.refuse(true);
    proxy.drop_traffic(Direction::ToServer);
    eventually("a refused connection", || proxy.connections() > connections).await;
    sleep(200 * MILLI).await;
    proxy.refuse(false);
    assert!(timeout(8 * SECOND, guard.lost()).await.is_err());
    Ok(())
}
