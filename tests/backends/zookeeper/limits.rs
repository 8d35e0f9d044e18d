//! `jute.maxbuffer`, and sessions that the server has dropped.

use client_support::clients::wait_until_no_locks;
use lockwright::{Client, Owner};
use support::proxy::{Direction, Proxy};
use support::service::Service;
use support::time::with_timeout;

use super::server::Server;
use crate::Result;
use crate::ephemeral::security::assert_refused;
use crate::harness::LEASE;

#[tokio::test]
#[ignore = "needs ZooKeeper"]
async fn oversized_value_is_refused_without_a_disconnect() -> Result {
    // The default limit, less the header, the path `/a%value`, two integers and the token.
    const LARGEST: usize = 0xF_FFFF - 8 - 12 - 8 - 2;
    let server = Service::zookeeper();
    let proxy = Proxy::to(server.port());
    let client = Client::connect(server.url_at(proxy.port())).await?;
    let connections = proxy.connections();
    let value = client.fenced("a");
    // The first write also names the floor.
    value.set(1, "").await?;
    value.set(1, &"x".repeat(LARGEST)).await?;
    assert_refused(
        value.set(1, &"x".repeat(LARGEST + 1)).await,
        "jute_maxbuffer",
    );
    assert_eq!(value.peek().await?.map(|text| text.len()), Some(LARGEST));
    // The only new connection is the one that probed the limit.
    assert_eq!(proxy.connections(), connections + 1);

    let strict = Client::connect(format!("{}?jute_maxbuffer=2000&lease=1m", server.url())).await?;
    assert_refused(
        strict.fenced("b").set(1, &"x".repeat(2000)).await,
        "limit of 2000",
    );
    #[cfg(feature = "cli")]
    crate::ephemeral::assert_diagnosis(
        &strict,
        &["is supported", "standalone", "maxSessionTimeout", "`acl`"],
    )
    .await;
    Ok(())
}

#[tokio::test]
#[ignore = "needs ZooKeeper"]
async fn raised_server_limit_needs_no_url_option() -> Result {
    let server = Server::with_jute_maxbuffer(2_000_000)?;
    let value = Client::connect(server.url()).await?.fenced("a");
    value.set(1, &"x".repeat(1_500_000)).await?;
    assert_refused(value.set(1, &"x".repeat(2_000_000)).await, "jute_maxbuffer");
    assert_eq!(value.peek().await?.map(|text| text.len()), Some(1_500_000));
    Ok(())
}

/// The server logs the end of a session as one record with all its paths.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs ZooKeeper"]
async fn server_restarts_after_the_fullest_session_expires() -> Result {
    let mut server = Service::zookeeper();
    let proxy = Proxy::to(server.port());
    let client = Client::connect(server.url_at(proxy.port())).lease(5 * LEASE).await?;
    let owner = Owner::from("o".repeat(99_000));
    let mut guards = Vec::new();
    for index in 0..20 {
        guards.push(owner.scope(client.lock(index.to_string())).await?);
    }
    assert_refused(owner.scope(client.lock("last")).await, "several clients");
    guards.remove(0).unlock().await?;
    guards.push(owner.scope(client.lock("last")).await?);

    proxy.black_hole(Direction::ToServer);
    with_timeout("the loss", guards[0].lost()).await;
    wait_until_no_locks(&Client::connect(server.url()).await?).await;
    server.restart();
    proxy.heal();
    Ok(client.lock("a").await?.unlock().await?)
}

/// The limit leaves room for a few dozen nodes.
#[tokio::test]
#[ignore = "needs ZooKeeper"]
async fn cache_evicts_before_it_fills_the_session() -> Result {
    let server = Service::zookeeper();
    let client = Client::connect(format!("{}?jute_maxbuffer=8192", server.url())).await?;
    let cache = client.cache("c", 10_000);
    for key in 0..200 {
        cache.get(&key.to_string(), async { anyhow::Ok(key) }).await?;
    }
    assert!(
        (20..150).contains(&cache.entry_count()),
        "{}",
        cache.entry_count()
    );
    assert_eq!(cache.get_if_cached("199").as_deref(), Some(&199));
    let _guard = client.lock_all(["a", "b", "c"]).await?;
    Ok(())
}

/// A server that is behind the client disconnects it instead of reporting its session as expired.
#[tokio::test]
#[ignore = "needs ZooKeeper"]
async fn client_recovers_after_the_server_loses_its_data() -> Result {
    let (original, wiped) = (Service::zookeeper(), Service::zookeeper());
    let proxy = Proxy::to(original.port());
    let client = Client::connect(original.url_at(proxy.port())).lease(LEASE).await?;
    let guard = client.lock("a").await?;
    proxy.redirect_after(0, wiped.port());
    proxy.disconnect();
    with_timeout("the loss", guard.lost()).await;
    client.lock("b").await?.unlock().await?;

    // A server that is ahead reports the expiry, and the client does not wait for its timeout.
    let patient = Client::connect(original.url_at(proxy.port())).await?;
    let writer = Client::connect(original.url()).await?;
    for _ in 0..50 {
        writer.lock("c").await?.unlock().await?;
    }
    proxy.redirect_after(0, original.port());
    proxy.disconnect();
    Ok(patient.lock("d").await?.unlock().await?)
}
