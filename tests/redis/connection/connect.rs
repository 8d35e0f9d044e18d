//! Connection setup: configuration mistakes and credential rotation.

use std::process::{Command, Stdio};
use std::task::Poll;

use lockwright::{Client, ConnectError};
use support::proxy::Proxy;
use support::server::{Server, free_port};
use support::time::{eventually, with_timeout};

use crate::harness::command;
use crate::{MILLI, Result};

#[tokio::test]
#[ignore = "needs Redis"]
async fn plain_url_to_cluster_or_sentinel_suggests_the_scheme() -> Result {
    let node = Server::start_with(&["--cluster-enabled", "yes"]);
    let (port, dir) = (free_port(), tempfile::tempdir()?);
    let settings = dir.path().join("sentinel.conf");
    std::fs::write(
        &settings,
        format!(
            "port {port}\nsentinel monitor shop 127.0.0.1 {} 1",
            node.port()
        ),
    )?;
    let mut sentinel = Command::new("redis-server")
        .arg(settings)
        .arg("--sentinel")
        .stdout(Stdio::null())
        .spawn()?;
    let connect = async |port| Client::connect(format!("redis://127.0.0.1:{port}")).await.err();
    let refusals = [connect(node.port()).await, connect(port).await];
    sentinel.kill()?;
    sentinel.wait()?;
    let expected = [
        "(use redis-cluster://host)",
        "(use redis-sentinel://host/group)",
    ];
    for (refusal, hint) in refusals.iter().zip(expected) {
        assert!(
            matches!(refusal, Some(ConnectError::Refused(message)) if message.ends_with(hint)),
            "{refusal:?}"
        );
    }
    Ok(())
}

/// The application receives the new password after the server has switched to it.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs Redis"]
async fn password_can_be_rotated() -> Result {
    let server = Server::start();
    command(
        &server,
        "ACL SETUSER worker on >one allkeys allchannels +@all",
    );
    let url = server.url().replace("//", "//worker@");
    let (rotate, password) = tokio::sync::watch::channel("one");
    let client = Client::connect(url).password(move || password.borrow().to_string()).await?;
    let guard = client.lock("a").await?;
    command(&server, "ACL SETUSER worker resetpass >two");
    server.connection().ok(&["CLIENT", "KILL", "USER", "worker"]);
    let next = tokio::spawn(client.lock("b").lock());
    eventually("a failed authentication", || {
        !server.connection().ok(&["ACL", "LOG"]).items().is_empty()
    })
    .await;
    rotate.send("two")?;
    with_timeout("the lock", next).await??.unlock().await?;
    guard.unlock().await?;
    Ok(())
}

/// One worker has long polls, and so seldom shows progress. The other has no time to spare.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs Redis"]
async fn saturated_runtime_does_not_abort_a_handshake() -> Result {
    let server = Server::start();
    let proxy = Proxy::to(server.port());
    proxy.delay(150 * MILLI);
    let mut load = tokio::task::JoinSet::new();
    for poll_time in [100 * MILLI, MILLI / 10] {
        load.spawn(async move {
            loop {
                std::thread::sleep(poll_time);
                // Not `yield_now`, after which a worker parks.
                let mut polls = 0..1;
                std::future::poll_fn(|cx| {
                    cx.waker().wake_by_ref();
                    polls.next().map_or(Poll::Ready(()), |_| Poll::Pending)
                })
                .await;
            }
        });
    }
    let client = Client::connect(proxy.url()).lazy()?;
    eventually("the handshake", || server.script_calls() > 1).await;
    assert_eq!(proxy.connections(), 1);
    drop(client);
    Ok(())
}
