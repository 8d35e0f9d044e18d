//! The connection policy, and the load that a client puts on the server.

use std::time::{Duration, Instant};

use anyhow::Context;
use lockwright::Client;
use support::service::Service;

use super::server::Server;
use crate::Result;
use crate::ephemeral::connection::{
    assert_follows_the_policy, assert_survives_half_a_lease_offline,
};
use crate::ephemeral::load::{Target, assert_idle_waiters_are_quiet, cost_per_lock};

/// Counts the requests of the client that has the default lease.
fn requests(server: &Server) -> Result<u64> {
    let connections = server.command("cons")?;
    let client = connections
        .lines()
        .find(|line| line.contains("to=45000,"))
        .context("a session")?;
    let count = client.split(',').find_map(|field| field.strip_prefix("recved="));
    Ok(count.context("a request count")?.parse()?)
}

fn transactions(server: &Server) -> Result<u64> {
    let status = server.command("srvr")?;
    let zxid = status.lines().find_map(|line| line.strip_prefix("Zxid: 0x"));
    Ok(u64::from_str_radix(zxid.context("a zxid")?, 16)?)
}

#[tokio::test]
#[ignore = "needs ZooKeeper"]
async fn follows_the_connection_policy() -> Result {
    assert_follows_the_policy(&Service::zookeeper()).await
}

#[tokio::test]
#[ignore = "long: run by scripts/nightly services"]
async fn survives_half_a_lease_offline_nightly() -> Result {
    assert_survives_half_a_lease_offline(&Service::zookeeper()).await
}

/// Curator creates a node, lists its siblings and deletes it.
#[tokio::test]
#[ignore = "needs ZooKeeper"]
async fn uncontended_lock_costs_as_much_as_curator() -> Result {
    let server = Server::standalone()?;
    let client = Client::connect(server.url()).await?;
    assert_eq!(cost_per_lock(&client, || requests(&server)).await?, [3, 3]);
    assert_eq!(
        cost_per_lock(&client, || transactions(&server)).await?,
        [2, 2]
    );
    Ok(())
}

#[tokio::test]
#[ignore = "needs ZooKeeper"]
async fn idle_waiters_are_quiet() -> Result {
    let server = Server::standalone()?;
    assert_idle_waiters_are_quiet(&server.url(), &Target::ALL, 100, || requests(&server)).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long: run by scripts/nightly services"]
async fn thousands_of_idle_waiters_are_quiet_nightly() -> Result {
    for target in Target::ALL {
        let server = Server::standalone()?;
        assert_idle_waiters_are_quiet(&server.url(), &[target], 5000, || requests(&server)).await?;
    }
    Ok(())
}

#[tokio::test]
#[ignore = "needs ZooKeeper"]
async fn hold_is_renewed_only_after_a_third_of_its_lease() -> Result {
    let server = Server::standalone()?;
    let client = Client::connect(server.url()).await?;
    let started = Instant::now();
    let guard = client.lock("a").await?;
    let before = transactions(&server)?;
    tokio::time::sleep(Duration::from_secs(3)).await;
    let renewals = transactions(&server)? - before;
    // The watchdog renews up to one pass early.
    assert!(
        renewals <= started.elapsed().as_secs() / 8,
        "{renewals} renewals"
    );
    Ok(guard.unlock().await?)
}
