//! The connection policy, and the load that a client puts on the server.

use std::time::Duration;

use lockwright::Client;
use support::proxy::Proxy;
use support::service::Service;

use super::metric;
use crate::Result;
use crate::ephemeral::connection::{
    assert_follows_the_policy, assert_survives_half_a_lease_offline,
};
use crate::ephemeral::load::{Target, assert_idle_waiters_are_quiet, cost_per_lock};

fn requests(server: &Service) -> Result<u64> {
    metric(server, "grpc_server_started_total")
}

#[tokio::test]
#[ignore = "needs etcd"]
async fn follows_the_connection_policy() -> Result {
    assert_follows_the_policy(&Service::etcd()).await
}

#[tokio::test]
#[ignore = "long: run by scripts/nightly services"]
async fn survives_half_a_lease_offline_nightly() -> Result {
    assert_survives_half_a_lease_offline(&Service::etcd()).await
}

/// etcd disconnects a client after a few HTTP/2 pings that are less than 5 s apart.
#[tokio::test]
#[ignore = "long: run by scripts/nightly services"]
async fn idle_holder_stays_connected_nightly() -> Result {
    let server = Service::etcd();
    let proxy = Proxy::to(server.port());
    let client = Client::connect(server.url_at(proxy.port()))
        .lease(Duration::from_secs(120))
        .await?;
    let guard = client.lock("a").await?;
    tokio::time::sleep(Duration::from_secs(30)).await;
    guard.unlock().await?;
    assert_eq!(proxy.connections(), 1);
    Ok(())
}

/// Go's `Mutex` sends one transaction and one deletion.
#[tokio::test]
#[ignore = "needs etcd"]
async fn uncontended_lock_costs_as_much_as_the_go_mutex() -> Result {
    let server = Service::etcd();
    let client = Client::connect(server.url()).await?;
    assert_eq!(cost_per_lock(&client, || requests(&server)).await?, [2, 2]);
    Ok(())
}

#[tokio::test]
#[ignore = "needs etcd"]
async fn idle_waiters_are_quiet() -> Result {
    let server = Service::etcd();
    assert_idle_waiters_are_quiet(&server.url(), &Target::ALL, 100, || requests(&server)).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long: run by scripts/nightly services"]
async fn thousands_of_idle_waiters_are_quiet_nightly() -> Result {
    for target in Target::ALL {
        let server = Service::etcd();
        assert_idle_waiters_are_quiet(&server.url(), &[target], 5000, || requests(&server)).await?;
    }
    Ok(())
}
