//! Broken connections, and requests or messages that are lost or invalid.

use std::io::{Write, read_to_string};
use std::net::{TcpListener, TcpStream};
use std::time::Duration;

use client_support::clients::{wait_for_waiters, wait_until_no_locks};
use futures_util::future::try_join_all;
use lockwright::{Client, LockError};
use support::proxy::{Direction, Fault, Proxy};
use support::server::Server;
use support::slow_link::SlowLink;
use support::time::{eventually, within};
use tokio::time::{sleep, timeout};

use crate::harness::{ContendedLock, MARGIN, command, connect};
use crate::{MILLI, Result, SECOND};

/// The server grants the names, but the client never receives the reply.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs Redis"]
async fn lock_all_survives_a_lost_reply() -> Result {
    let server = Server::start();
    let proxy = Proxy::to(server.port());
    let client = connect(proxy.url()).await;
    proxy.inject("\r\nall\r\n", Fault::TruncateReply(0), 1);
    within(5 * SECOND, client.lock_all(["a", "b"]).lock()).await?.unlock().await?;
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
    within(1500 * MILLI + MARGIN, writer.lock("a").lock()).await?.unlock().await?;
    assert_eq!(proxy.clear_faults(), 0);

    Ok(())
}

/// A gap among the replies would give each later one to the wrong request, which TCP cannot do.
#[test]
fn proxy_drops_a_message_without_the_replies_around_it() -> Result {
    let server = TcpListener::bind("127.0.0.1:0")?;
    let proxy = Proxy::to(server.local_addr()?.port());
    proxy.inject("granted", Fault::Drop, 1);
    let client = TcpStream::connect(("127.0.0.1", proxy.port()))?;
    let message = |text| format!(">3\r\n$7\r\nmessage\r\n$1\r\nc\r\n$7\r\n{text}\r\n");
    let (kept, dropped) = (message("recheck"), message("granted"));
    server
        .accept()?
        .0
        .write_all(format!("{kept}:1\r\n{dropped}:2\r\n").as_bytes())?;
    assert_eq!(read_to_string(client)?, format!("{kept}:1\r\n:2\r\n"));
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs Redis"]
async fn invalid_messages_are_ignored() -> Result {
    let contended = ContendedLock::new().await?;
    let mut admin = contended.server.connection();
    let ticket = admin.ok(&["HGETALL", "lockwright:{a}"]).strings().swap_remove(2);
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
            let subscribers = if channel.contains(":all:") { 2 } else { 1 };
            assert_eq!(admin.ok(&["PUBLISH", &channel, &text]).int(), subscribers);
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
