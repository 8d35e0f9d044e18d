//! The connection policy, seen through a proxy.

use std::time::Duration;

use client_support::clients::{connect_patiently, wait_for_waiters};
use lockwright::{Client, LockError};
use support::progress::count_reaches;
use support::proxy::{Direction, Proxy};
use support::service::Service;
use support::time::with_timeout;
use tokio::time::sleep;

use crate::harness::LEASE;
use crate::{MILLI, Result};

/// Runs the scenarios concurrently, since they mostly wait.
pub async fn assert_follows_the_policy(server: &Service) -> Result {
    // Waits for the server, so that the scenarios see no failed first connections.
    Client::connect(server.url()).await?;
    let close = |proxy: &Proxy| {
        proxy.refuse(true);
        proxy.disconnect();
    };
    tokio::try_join!(
        moves_to_the_next_member(server, "closing", close),
        moves_to_the_next_member(server, "hanging", |proxy| proxy
            .black_hole(Direction::ToServer)),
        keeps_a_slow_connection(server),
        backoff_is_capped(server),
        idle_waiter_notices_an_outage(server),
    )?;
    Ok(())
}

async fn moves_to_the_next_member(server: &Service, name: &str, fail: fn(&Proxy)) -> Result {
    let members = [server.port(); 2].map(Proxy::to);
    let url = format!(
        "{},127.0.0.1:{}?lease=12s",
        server.url_at(members[0].port()),
        members[1].port()
    );
    let client = Client::connect(&url).await?;
    let guard = client.lock(name).await?;
    fail(members.iter().find(|member| member.connections() > 0).expect("a connection"));

    assert_eq!(client.inspect(name).await?.len(), 1);
    assert!(Client::connect(&url).await?.lock(name).try_lock().await?.is_none());
    Ok(guard.unlock().await?)
}

async fn keeps_a_slow_connection(server: &Service) -> Result {
    let proxy = Proxy::to(server.port());
    let client = Client::connect(server.url_at(proxy.port())).await?;
    client.lock("slow").await?.unlock().await?;
    proxy.delay(600 * MILLI);
    client.lock("slow").await?.unlock().await?;
    assert_eq!(proxy.connections(), 1);
    Ok(())
}

async fn backoff_is_capped(server: &Service) -> Result {
    let proxy = Proxy::to(server.port());
    let client = Client::connect(server.url_at(proxy.port())).await?;
    let guard = client.lock("backoff").await?;
    proxy.refuse(true);
    proxy.disconnect();
    // With a delay that kept doubling, these would soon be minutes apart.
    count_reaches("15 attempts to reconnect", 16, async || proxy.connections()).await;
    proxy.heal();
    assert_eq!(client.inspect("backoff").await?.len(), 1);
    Ok(guard.unlock().await?)
}

async fn idle_waiter_notices_an_outage(server: &Service) -> Result {
    let proxy = Proxy::to(server.port());
    let holder = Client::connect(server.url()).await?;
    let waiter = Client::connect(server.url_at(proxy.port()));
    let waiter = connect_patiently(waiter.lease(LEASE).unavailable_after(LEASE)).await;
    let _guard = holder.lock("outage").await?;
    let waiting = tokio::spawn(waiter.lock("outage").lock());
    wait_for_waiters(&holder, "outage", 1).await;
    proxy.black_hole(Direction::ToServer);
    let result = with_timeout("the waiter to fail", waiting).await?;
    assert!(
        matches!(result, Err(LockError::Unavailable(_))),
        "{result:?}"
    );
    Ok(())
}

pub async fn assert_survives_half_a_lease_offline(server: &Service) -> Result {
    let proxy = Proxy::to(server.port());
    let guard = Client::connect(server.url_at(proxy.port())).await?.lock("a").await?;
    proxy.refuse(true);
    proxy.disconnect();
    sleep(Duration::from_secs(15)).await;
    proxy.heal();
    sleep(Duration::from_secs(16)).await;
    assert!(
        proxy.connections() < 80,
        "{} connections",
        proxy.connections()
    );
    Ok(guard.unlock().await?)
}
