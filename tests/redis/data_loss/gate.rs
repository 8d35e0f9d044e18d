//! What callers see while the server grants nothing, and how long that lasts.

use std::time::Duration;

use lockwright::{Client, LockError};
use support::proxy::Proxy;
use support::server::Server;
use support::time::{eventually, with_timeout};
use tokio::time::{Instant, sleep};

use super::deployment::{Deployment, epoch_field, wait_for_gate};
use crate::harness::{command, connect};
use crate::{MILLI, Result, SECOND};

const FULL_WAIT: Duration = Duration::from_secs(4);

fn wait_of(server: &Server, namespace: &str) -> String {
    epoch_field(server, namespace, "wait").expect("an epoch")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs Redis"]
async fn gate_delays_requests_and_fails_only_fail_fast_and_timeouts() -> Result {
    let mut server = Server::start();
    let client = connect(server.url()).await;
    let restarted_at = Instant::now();
    server.restart();
    // Until the client has the server's reply about the epoch, it knows only of the disconnect.
    with_timeout("the closed gate", async {
        loop {
            let error = client.lock("b").fail_fast().await.expect_err("a closed gate");
            if error.to_string().contains("may have lost data") {
                break;
            }
            sleep(5 * MILLI).await;
        }
    })
    .await;

    let newcomer = Client::connect(server.url()).unavailable_after(2 * SECOND);
    let (tried, fast, limited, newcomer) = with_timeout("the gate", async {
        tokio::join!(
            client.lock("a").try_lock(),
            client.lock("b").fail_fast().lock(),
            client.lock("c").timeout(300 * MILLI).lock(),
            newcomer.into_future(),
        )
    })
    .await;
    assert!(tried?.is_some());
    assert!(restarted_at.elapsed() >= FULL_WAIT);
    for result in [fast, limited] {
        assert!(
            matches!(&result, Err(LockError::Unavailable(reason)) if reason.contains("may have lost data")),
            "{result:?}"
        );
    }
    assert!(newcomer?.lock("b").try_lock().await?.is_some());
    Ok(())
}

/// The holder needs several round trips to reclaim, which take longer than a brief wait.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs Redis"]
async fn flush_waits_for_a_slow_holder() -> Result {
    let server = Server::start();
    let proxy = Proxy::to(server.port());
    let (holder, rival) = tokio::join!(connect(proxy.url()), connect(server.url()));
    let guard = holder.lock("a").await?;
    proxy.delay(200 * MILLI);
    command(&server, "FLUSHALL");
    assert!(rival.lock("a").try_lock().await?.is_none());
    assert_eq!(wait_of(&server, "lockwright"), "brief");
    Ok(guard.unlock().await?)
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn wait_is_brief_for_a_new_server_on_this_machine() -> Result {
    let server = Server::start();
    wait_for_gate(&connect(server.url()).await).await?;
    assert_eq!(wait_of(&server, "lockwright"), "brief");
    Ok(())
}

/// The client takes 127.0.0.2 for another host. Only Linux has that address by default.
#[cfg(target_os = "linux")]
#[tokio::test]
#[ignore = "needs Redis"]
async fn remote_server_has_one_full_wait_and_then_brief_ones() -> Result {
    let server = Server::start_with(&["--bind", "127.0.0.1", "127.0.0.2"]);
    let url = format!("redis://127.0.0.2:{}", server.port());
    let client = Client::connect(&url).unavailable_after(2 * SECOND).await?;
    wait_for_gate(&client).await?;
    assert_eq!(wait_of(&server, "lockwright"), "full");

    command(&server, "FLUSHDB");
    wait_for_gate(&client).await?;
    assert_eq!(wait_of(&server, "lockwright"), "brief");
    wait_for_gate(&connect(url + "?namespace=other").await).await?;
    assert_eq!(wait_of(&server, "other"), "brief");
    Ok(())
}

/// A test suite may flush a new server at intervals shorter than a full wait.
#[cfg(target_os = "linux")]
#[tokio::test]
#[ignore = "needs Redis"]
async fn flushes_do_not_keep_repeating_the_full_wait() -> Result {
    let server = Server::start_with(&["--bind", "127.0.0.1", "127.0.0.2"]);
    let started_at = Instant::now();
    let client = Client::connect(format!("redis://127.0.0.2:{}", server.port())).lazy()?;
    with_timeout("a brief wait", async {
        while epoch_field(&server, "lockwright", "wait").is_none_or(|wait| wait == "full") {
            command(&server, "FLUSHDB");
            drop(client.lock("a").timeout(SECOND).await);
        }
    })
    .await;
    assert!(started_at.elapsed() >= FULL_WAIT);
    wait_for_gate(&client).await
}

/// The first client never finds the epoch's key missing, because a newcomer has replaced it by then.
#[cfg(target_os = "linux")]
#[tokio::test]
#[ignore = "needs Redis"]
async fn flushes_before_each_new_client_do_not_keep_repeating_the_full_wait() -> Result {
    let server = Server::start_with(&["--bind", "127.0.0.1", "127.0.0.2"]);
    let url = format!("redis://127.0.0.2:{}", server.port());
    let mut clients = Vec::new();
    with_timeout("a brief wait", async {
        while epoch_field(&server, "lockwright", "wait").is_none_or(|wait| wait == "full") {
            command(&server, "FLUSHDB");
            let newcomer = Client::connect(&url).lazy().expect("a valid URL");
            drop(newcomer.lock("a").timeout(SECOND).await);
            clients.push(newcomer);
        }
    })
    .await;
    wait_for_gate(&clients[0]).await
}

/// Clients that each live for less than the wait would otherwise never get a lock.
#[tokio::test]
#[ignore = "needs Redis"]
async fn next_client_continues_the_wait_if_info_is_denied() -> Result {
    let deployment = Deployment::restricted(&["+info"]);
    let server = &deployment.servers[0];
    let began = || epoch_field(server, "lockwright", "began");
    let first = Client::connect(&deployment.url).lazy()?;
    assert!(first.lock("a").timeout(SECOND).await.is_err());
    eventually("the epoch", || began().is_some()).await;
    first.close().await;

    let first_epoch = began();
    wait_for_gate(&deployment.connect().await).await?;
    assert_eq!(began(), first_epoch);
    Ok(())
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn acl_that_denies_the_epoch_is_refused_with_the_rule_to_add() -> Result {
    const RULE: &str = "~lockwright:{lockwright:*";

    let server = Server::start();
    let rules = "+@all allchannels ~lockwright:{orders:* ~lockwright:{app-*";
    command(&server, &format!("ACL SETUSER app on >secret {rules}"));
    let url = server.url().replace("://", "://app:secret@") + "?name=app";
    let error = Client::connect(&url).await.expect_err("a refusal");
    assert!(
        !error.is_retryable() && error.to_string().contains(RULE),
        "{error}"
    );

    command(&server, &format!("ACL SETUSER app {RULE}"));
    Ok(connect(url).await.lock("orders:1").await?.unlock().await?)
}
