//! Transports, the handshake and idle connections.

use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};
use std::sync::mpsc;
use std::time::Duration;

use support::frames::Frames;
use support::proxy::Proxy;
use support::server::{Server, free_port};
use support::time::{TEST_TIMEOUT, eventually, with_timeout};
use tokio::task::spawn_blocking;

use super::access_control::restricted_url;
use super::harness::{TestClient, assert_lock_lifecycle, permanent_error, request};
use crate::Client;
use crate::backend::redis::error::REQUIRED_ACL;
use crate::backend::redis::scripts;
use crate::protocol::{BackendError, Event, Operation};

#[tokio::test]
#[ignore = "needs Redis"]
async fn selects_the_database_over_tcp_and_unix_sockets() {
    let server = Server::start();
    for url in [server.url() + "/3", server.socket_url() + "?db=3"] {
        assert_lock_lifecycle(&url).await;
        let mut admin = server.connection();
        assert_eq!(admin.ok(&["DBSIZE"]).int(), 0, "{url}");
        admin.ok(&["SELECT", "3"]);
        assert_eq!(admin.ok(&["KEYS", "*a lock*"]).strings().len(), 2, "{url}");
        admin.ok(&["FLUSHALL"]);
    }
    eventually("all connections to close", || server.clients().is_empty()).await;
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn idle_client_sends_one_command_every_fifteen_seconds() {
    let server = Server::start();
    let client = Client::connect(server.url()).await.unwrap();
    client.lock("a").await.unwrap().unlock().await.unwrap();
    // A running blocking task stops tokio from auto-advancing paused time.
    let (_stop, stopped) = std::sync::mpsc::channel::<()>();
    tokio::task::spawn_blocking(move || stopped.recv());
    tokio::time::pause();

    let idle = async |minutes: u32| {
        for _ in 0..minutes * 60 {
            tokio::time::advance(Duration::from_secs(1)).await;
            // Replies arrive in order, so this waits for all earlier commands.
            client.inspect("a").await.unwrap();
        }
    };

    let before = background_command_count(&server);
    idle(9).await;
    // The first count was a command too.
    let sent = background_command_count(&server) - before - 1;
    assert!((32..=36).contains(&sent), "{sent} commands in nine minutes");

    // After ten minutes, it checks its epoch. That script's other commands depend on the real time.
    let before = server.command_calls(&["hmget"]);
    idle(2).await;
    assert_eq!(server.command_calls(&["hmget"]) - before, 1);
}

/// Counts the commands that `inspect` does not cause.
fn background_command_count(server: &Server) -> u64 {
    let ignored = ["evalsha", "time", "hgetall", "lrange"];
    let stats = server.connection().ok(&["INFO", "commandstats"]).text();
    stats
        .lines()
        .filter(|line| line.contains("calls=") && !ignored.iter().any(|name| line.contains(name)))
        .map(|line| line.split(['=', ',']).nth(1).unwrap())
        .map(|calls| calls.parse::<u64>().unwrap())
        .sum()
}

#[tokio::test]
async fn rejects_a_server_older_than_6_0_6() {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("redis://{}", listener.local_addr().unwrap());
    std::thread::spawn(move || {
        listener.incoming().map_while(Result::ok).for_each(imitate_redis_6_0)
    });
    assert!(permanent_error(&url).await.contains("older than Redis 6.0.6"));
}

fn imitate_redis_6_0(mut stream: TcpStream) {
    let mut buffer = [0; 4096];
    let mut frames = Frames::default();
    while let Ok(length @ 1..) = stream.read(&mut buffer) {
        for frame in frames.push(&buffer[..length]) {
            let command = String::from_utf8_lossy(&frame);
            let reply = if command.contains("HELLO") {
                "%1\r\n+version\r\n+6.0.5\r\n"
            } else if command.contains("SUBSCRIBE") {
                ">3\r\n+subscribe\r\n+lw:wake:a\r\n:1\r\n>3\r\n+subscribe\r\n+lw:wake:all:0\r\n:2\r\n"
            } else {
                "+OK\r\n"
            };
            let _ = stream.write_all(reply.as_bytes());
        }
    }
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn burst_of_messages_arrives_whole_and_in_order() {
    const MESSAGES: usize = 50_000;
    let server = Server::start();
    let mut client = TestClient::open(&server.url(), "a");
    client.wait_for_connection().await;
    // On a slow machine, a health check would time out behind the burst. A paused clock stands still
    // while a blocking task runs, and this one ends once the messages stop.
    tokio::time::pause();
    let (progress, reports) = mpsc::channel();
    spawn_blocking(move || while reports.recv_timeout(TEST_TIMEOUT).is_ok() {});
    let publish =
        "for n = 1, ARGV[1] do redis.call('PUBLISH', 'lw:wake:a', 'gone a:' .. n .. ' lw:{x}') end";
    server.connection().ok(&["EVAL", publish, "0", &MESSAGES.to_string()]);
    for number in 1..=MESSAGES {
        let event = with_timeout("a message", client.events.recv()).await;
        assert!(
            matches!(&event, Some(Event::Revoked { ticket }) if **ticket == format!("a:{number}")),
            "message {number}: {event:?}"
        );
        let _ = progress.send(());
    }
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn scripts_are_sent_only_to_a_server_that_lacks_them() {
    let server = Server::start();
    let url = restricted_url(&server, REQUIRED_ACL);
    let mut admin = server.connection();
    let mut received = 0;
    let mut newly_received = || {
        let stats = server.connection().ok(&["INFO", "stats"]).text();
        let field = stats.lines().find_map(|line| line.strip_prefix("total_net_input_bytes:"));
        let total: u64 = field.unwrap().parse().unwrap();
        total - std::mem::replace(&mut received, total)
    };
    let held = request("x", "a:1");
    TestClient::open(&url, "a").acquire(&held).await;
    assert!(newly_received() > 20_000);

    let mut client = TestClient::open(&url, "a");
    client.wait_for_connection().await;
    client.acquire(&held).await;
    let bytes = newly_received();
    assert!(bytes < 5_000, "{bytes} bytes to connect");

    admin.ok(&["CLIENT", "KILL", "TYPE", "pubsub"]);
    client.wait_for_connection().await;
    client.acquire(&held).await;
    let bytes = newly_received();
    assert!(bytes < 5_000, "{bytes} bytes to reconnect");

    // A flush in the middle of another client's handshake leaves only the marker.
    admin.ok(&["SCRIPT", "FLUSH"]);
    admin.ok(&["SCRIPT", "LOAD", &scripts::marker(&scripts::ALL)]);
    client.acquire(&held).await;
}

/// nginx, HAProxy and stunnel accept a connection, and close it if they cannot reach their server.
pub async fn assert_stopped_server_behind_a_proxy_is_blamed(scheme: &str, options: &str) {
    let proxy = Proxy::to(free_port());
    let url = format!("{scheme}://127.0.0.1:{}?{options}", proxy.port());
    let (client, request) = (TestClient::open(&url, "a"), request("x", "a:1"));
    // The first requests can fail before an attempt to connect has.
    with_timeout("the likely cause", async {
        loop {
            let error = client.call(Operation::Acquire, &request).await.unwrap_err();
            println!("{error}");
            assert!(matches!(error, BackendError::Transient(_)));
            if error.to_string().contains("likely cause is a proxy whose server is down") {
                return;
            }
            tokio::time::sleep(Duration::from_millis(200)).await;
        }
    })
    .await;
}

#[tokio::test]
async fn stopped_server_behind_a_proxy_is_blamed() {
    assert_stopped_server_behind_a_proxy_is_blamed("redis", "").await;
}
