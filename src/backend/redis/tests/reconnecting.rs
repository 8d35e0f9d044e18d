//! Recovery from network faults, and from servers that are temporarily unusable.

use std::time::Duration;

use futures_util::future::join_all;
use support::proxy::{Direction, Fault, Proxy};
use support::resp;
use support::server::{Server, free_port};
use support::time::{eventually, with_timeout, within};

use super::harness::{TestClient, permanent_error, request, retry};
use crate::protocol::Operation::Renew;
use crate::protocol::{BackendError, Reply, Result};

#[track_caller]
fn assert_transient(result: Result<Reply>, expected: &str) {
    assert!(
        matches!(&result, Err(BackendError::Transient(message)) if message.to_string().contains(expected)),
        "expected a transient error with {expected:?}, got {result:?}"
    );
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn replaces_a_broken_connection() {
    let mut server = Server::start();
    let proxy = Proxy::to(server.port());
    let mut client = TestClient::open(&proxy.url(), "a");
    let held = request("x", "a:1");
    let token = client.acquire(&held).await;

    let admin = |command: &[&str]| drop(server.connection().ok(command));
    let faults: [(&str, &dyn Fn()); 5] = [
        ("killed", &|| admin(&["CLIENT", "KILL", "TYPE", "pubsub"])),
        ("requests lost", &|| proxy.drop_traffic(Direction::ToServer)),
        ("replies lost", &|| proxy.drop_traffic(Direction::ToClient)),
        ("disconnected", &|| proxy.disconnect()),
        ("scripts flushed", &|| admin(&["SCRIPT", "FLUSH"])),
    ];
    for (name, inject) in faults {
        while client.events.try_recv().is_ok() {}
        inject();
        assert_eq!(client.acquire(&held).await, token, "{name}");
        client.wait_for_connection().await;
    }

    server.restart();
    assert_eq!(
        retry(|| client.call(Renew, &held)).await,
        Ok(Reply::NotHeld)
    );
    assert!(client.acquire(&held).await > token);
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn recovers_from_a_reply_truncated_at_any_byte() {
    let server = Server::start();
    let truncate = async |command: &str, bytes: i64| {
        let proxy = Proxy::to(server.port());
        proxy.inject(command, Fault::TruncateReply(bytes), 1);
        let client = TestClient::open(&proxy.url(), "a");
        let request = request(&format!("{command} {bytes}"), "a:1");
        let token = client.acquire(&request).await;
        assert_eq!(client.acquire(&request).await, token, "{command} {bytes}");
        assert_eq!(proxy.clear_faults(), 0, "the fault was not triggered");
    };
    for (command, reply_length) in [
        ("EVALSHA", 33),
        ("HELLO", 150),
        ("LOAD", 45),
        ("SUBSCRIBE", 50),
    ] {
        // In groups, because each connection through the proxy needs two threads.
        for group in Vec::from_iter(0..reply_length).chunks(25) {
            join_all(group.iter().map(|bytes| truncate(command, *bytes))).await;
        }
    }
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn paused_busy_or_demoted_server_causes_transient_errors() {
    let server = Server::start_with(&["--lua-time-limit", "50"]);
    let mut admin = server.connection();
    let client = TestClient::open(&server.url(), "a");
    let held = request("x", "a:1");
    let token = client.acquire(&held).await;

    server.signal("STOP");
    let timed_out = format!("127.0.0.1:{}: request timed out", server.port());
    assert_eq!(
        within(Duration::from_secs(2), client.call(Renew, &held)).await,
        Err(BackendError::transient(timed_out))
    );
    server.signal("CONT");
    assert_eq!(client.acquire(&held).await, token);

    let mut blocker = server.connection();
    blocker.send(&["EVAL", "while true do end", "0"]);
    eventually("BUSY", || {
        matches!(admin.call(&["PING"]), resp::Reply::Error(_))
    })
    .await;
    assert_transient(client.call(Renew, &held).await, ": BUSY");
    admin.ok(&["SCRIPT", "KILL"]);
    assert_eq!(client.acquire(&held).await, token);

    admin.ok(&["REPLICAOF", "127.0.0.1", &free_port().to_string()]);
    assert_transient(client.call(Renew, &held).await, "READONLY");
    // The error is permanent only for a client that has never connected.
    assert!(permanent_error(&server.url()).await.contains("replica"));
    assert_transient(client.call(Renew, &held).await, "replica");
    admin.ok(&["REPLICAOF", "NO", "ONE"]);
    assert_eq!(client.acquire(&held).await, token);
}

/// A client that only reads gets no `READONLY` error, and would see stale data indefinitely.
#[tokio::test]
#[ignore = "needs Redis"]
async fn health_check_detects_a_demoted_server() {
    let server = Server::start();
    let mut admin = server.connection();
    let mut client = TestClient::open(&server.url(), "a");
    client.wait_for_connection().await;
    let inspect = || client.backend.inspect("x");

    admin.ok(&["REPLICAOF", "127.0.0.1", &free_port().to_string()]);
    assert!(inspect().await.is_ok());
    tokio::time::pause();
    tokio::time::advance(Duration::from_secs(15)).await;
    tokio::time::resume();
    with_timeout("a disconnect", async { while inspect().await.is_ok() {} }).await;

    admin.ok(&["REPLICAOF", "NO", "ONE"]);
    assert!(retry(inspect).await.is_ok());
}
