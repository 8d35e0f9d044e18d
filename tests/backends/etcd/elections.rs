//! Leases across an election. A leader that was stalled can revoke any lease that it knew.

use std::time::Duration;

use anyhow::Context;
use client_support::clients::wait_for_waiters;
use lockwright::Client;
use serde_json::Value;
use support::service::Service;
use support::time::with_timeout;
use tokio::time::sleep;

use super::{grant_lease, run};
use crate::{MILLI, Result};

const LEASE: Duration = Duration::from_secs(8);

/// Returns the metadata of the oldest key of lock `a`.
fn first_node(server: &Service) -> Result<Value> {
    let get = ["get", "--prefix", "a/", "--sort-by=CREATE", "-w", "json"];
    let listing: Value = serde_json::from_str(&run(server, &get)?)?;
    Ok(listing["kvs"][0].clone())
}

fn elect_another_leader(members: &[Service]) -> Result {
    let status = |member| -> Result<Value> {
        let json: Value =
            serde_json::from_str(&run(member, &["endpoint", "status", "-w", "json"])?)?;
        Ok(json[0]["Status"].clone())
    };
    for (member, next) in members.iter().zip(members.iter().cycle().skip(1)) {
        let own = status(member)?;
        if own["leader"] == own["header"]["member_id"] {
            let id = status(next)?["header"]["member_id"].as_u64().context("a member ID")?;
            return run(member, &["move-leader", &format!("{id:x}")]).map(drop);
        }
    }
    anyhow::bail!("the cluster has no leader")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs etcd"]
async fn hold_survives_the_revocation_of_its_earlier_lease() -> Result {
    let members = Service::etcd_cluster();
    let server = &members[0];
    let holder = Client::connect(server.url()).lease(LEASE).await?;
    let other = Client::connect(server.url()).lease(LEASE).await?;
    let guard = holder.lock("a").await?;
    let lease = first_node(server)?["lease"].as_i64().context("a lease")?;
    let first = tokio::spawn(other.fair_lock("a").lock());
    wait_for_waiters(&holder, "a", 1).await;
    let second = tokio::spawn(other.fair_lock("a").lock());
    wait_for_waiters(&holder, "a", 2).await;

    elect_another_leader(&members)?;
    // The earlier leader would now consider the lease expired.
    sleep(LEASE + 500 * MILLI).await;
    // Fails if the lease has expired by itself.
    let _ = run(server, &["lease", "revoke", &format!("{lease:x}")]);

    assert_eq!(other.inspect("a").await?[0].waiters.len(), 2);
    assert!(!first.is_finished());
    guard.unlock().await?;
    with_timeout("the first waiter", first).await??.unlock().await?;
    Ok(with_timeout("the second waiter", second).await??.unlock().await?)
}

/// Go's `RWMutex` would overlook a predecessor that was modified after its own key.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs etcd"]
async fn node_ahead_of_a_go_rw_mutex_is_not_modified() -> Result {
    let members = Service::etcd_cluster();
    let server = &members[0];
    let client = Client::connect(server.url()).lease(LEASE).await?;
    let guard = client.lock("a").await?;
    let before = first_node(server)?;
    let lease = grant_lease(server)?;
    run(
        server,
        &["put", "a/write/1700000000000000000", "", "--lease", &lease],
    )?;

    elect_another_leader(&members)?;
    sleep(2 * LEASE).await;
    assert_eq!(first_node(server)?, before);
    Ok(guard.unlock().await?)
}
