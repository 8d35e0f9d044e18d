//! A lease ends before the session does, as the leader sees it.

use std::time::Duration;

use lockwright::{Client, LockError};
use support::proxy::Proxy;
use support::server::free_port;
use support::service::Service;
use support::time::{eventually, with_timeout};
use support::worker;

use super::server::Server;
use crate::Result;
use crate::ephemeral::pauses::assert_grant_ends_with_the_session;
use crate::harness::{LEASE, run_worker};

/// A request that a follower forwards does not refresh the session at the leader.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs ZooKeeper"]
async fn grant_after_a_pause_ends_with_the_session() -> Result {
    if let Some(config) = worker::config() {
        return run_worker(&config).await;
    }
    let mut members = Server::ensemble(0)?;
    eventually("a leader", || members.iter().any(Server::is_leader)).await;
    members.sort_by_key(|member| !member.is_leader());
    assert_grant_ends_with_the_session(
        "zookeeper::sessions::grant_after_a_pause_ends_with_the_session",
        LEASE * 5 / 4,
        [members[0].url(), members[1].url()],
        || members[1].signal("STOP"),
    )
    .await
}

const LONG_LEASE: Duration = Duration::from_secs(60);
const SHORT_SESSIONS: &str = "maxSessionTimeout=8000\n";
const LONG_SESSIONS: &str = "maxSessionTimeout=90000\n";

/// A restarted server gives a session the timeout that it was created with.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs ZooKeeper"]
async fn raised_session_timeout_is_not_trusted() -> Result {
    let mut server = Service::zookeeper_with(SHORT_SESSIONS);
    let proxy = Proxy::to(server.port());
    let client = Client::connect(server.url_at(proxy.port())).lease(LONG_LEASE).await?;
    server.restart_zookeeper_with(LONG_SESSIONS);
    let guard = client.lock("a").await?;

    proxy.refuse(true);
    server.restart();
    let other = Client::connect(server.url()).await?;
    // If the first restart outlasted the session, its successor has the long timeout.
    let next = other.lock("a").try_lock_for(LONG_LEASE / 4).await?;
    assert!(next.is_none() || !guard.is_held(), "two holders");
    Ok(())
}

/// Resuming a session with a shorter timeout moves its end forward.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs ZooKeeper"]
async fn lowered_session_timeout_ends_longer_leases() -> Result {
    let mut server = Service::zookeeper_with(LONG_SESSIONS);
    let proxy = Proxy::to(server.port());
    let client = Client::connect(server.url_at(proxy.port())).lease(LONG_LEASE).await?;
    let guard = client.lock("a").await?;
    server.restart_zookeeper_with(SHORT_SESSIONS);
    client.lock("b").await?.unlock().await?;

    proxy.refuse(true);
    proxy.disconnect();
    let other = Client::connect(server.url()).await?;
    let _next = with_timeout("the next grant", other.lock("a").lock()).await?;
    assert!(!guard.is_held(), "two holders");
    Ok(())
}

#[tokio::test]
#[ignore = "needs ZooKeeper"]
async fn local_sessions_are_refused_with_the_remedy() -> Result {
    let (peer, election) = (free_port(), free_port());
    let settings = format!(
        "localSessionsEnabled=true\nstandaloneEnabled=false\nserver.1=127.0.0.1:{peer}:{election}\n"
    );
    let server = Service::zookeeper_member(1, &settings);
    let result = Client::connect(server.url()).await?.lock("a").await;
    assert!(
        matches!(&result, Err(LockError::Refused(text)) if text.contains("localSessionsUpgradingEnabled")),
        "{result:?}"
    );
    Ok(())
}
