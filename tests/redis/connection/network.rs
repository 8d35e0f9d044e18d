//! Deployment conditions: moving endpoints, high latency and unreliable proxies.

use client_support::clients::wait_for_waiters;
use lockwright::Client;
use support::proxy::{Direction, Proxy};
use support::server::Server;
use support::time::{eventually, with_timeout};
use tokio::time::sleep;

use crate::harness::command;
use crate::{MILLI, Result, SECOND};

/// Models the failover of a managed service: the old primary becomes a replica but keeps its
/// connections open.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs Redis"]
async fn follows_an_endpoint_to_a_new_primary() -> Result {
    let [old, new] = [(); 2].map(|()| Server::start_with(&["--repl-diskless-sync-delay", "0"]));
    let proxies = [
        Proxy::to(old.port()),
        Proxy::to(old.port()),
        Proxy::to(old.port()),
    ];
    let holder = Client::connect(proxies[0].url()).lease(4 * SECOND).await?;
    let waiter = Client::connect(proxies[1].url()).await?;
    let idle = Client::connect(proxies[2].url()).await?;
    let guard = holder.lock("a").await?;
    command(&new, &format!("REPLICAOF 127.0.0.1 {}", old.port()));
    eventually("the replication link", || {
        command(&new, "INFO replication").text().contains("master_link_status:up")
    })
    .await;
    let next = tokio::spawn(waiter.lock("a").lock());
    wait_for_waiters(&holder, "a", 1).await;
    command(&new, "REPLICAOF NO ONE");
    proxies.iter().for_each(|proxy| proxy.redirect_after(0, new.port()));
    command(&old, &format!("REPLICAOF 127.0.0.1 {}", new.port()));
    sleep(4500 * MILLI).await; // longer than the lease
    assert!(guard.is_held() && !next.is_finished());
    assert!(idle.lock("a").try_lock().await?.is_none());
    guard.unlock().await?;
    with_timeout("the lock", next).await??.unlock().await?;
    idle.lock("a").await?.unlock().await?;
    Ok(())
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn tolerates_a_one_second_round_trip() -> Result {
    let server = Server::start();
    let proxy = Proxy::to(server.port());
    proxy.delay(500 * MILLI);
    let (one, other) =
        tokio::try_join!(Client::connect(proxy.url()), Client::connect(proxy.url()))?;
    let guard = one.lock("a").try_lock().await?.expect("the lock should be free");
    assert!(other.lock("a").try_lock().await?.is_none());
    let next = tokio::spawn(other.lock("a").lock());
    wait_for_waiters(&one, "a", 1).await;
    guard.unlock().await?;
    with_timeout("the lock", next).await??.unlock().await?;
    assert_eq!(proxy.connections(), 2);
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs Redis"]
async fn unreliable_proxy_causes_no_loss_or_error() -> Result {
    let server = Server::start();
    let proxy = Proxy::to(server.port());
    let client = Client::connect(proxy.url()).await?;
    let handshake_bytes = bytes_received(&server)?;
    let guard = client.lock("a").await?;

    proxy.black_hole(Direction::ToClient);
    let next = tokio::spawn(client.lock("b").lock());
    eventually("a reconnect into the black hole", || {
        proxy.connections() >= 2
    })
    .await;
    proxy.heal_new_connections();
    with_timeout("the lock", next).await??.unlock().await?;

    // Each connection lasts for the handshake, which loads the scripts, and a few requests.
    proxy.disconnect_each_after(Direction::ToServer, handshake_bytes + 500);
    proxy.disconnect();
    while proxy.connections() < 8 {
        with_timeout("the lock", client.lock("b").lock()).await?.unlock().await?;
    }
    guard.unlock().await?;
    Ok(())
}

/// Returns the total number of bytes that `server` has read from its clients.
fn bytes_received(server: &Server) -> Result<i64> {
    let stats = command(server, "INFO stats").text();
    let bytes = stats.lines().find_map(|line| line.strip_prefix("total_net_input_bytes:"));
    Ok(bytes.expect("INFO reports the input bytes").parse()?)
}
