//! Foreign data, suspended futures, unresponsive waiters and data loss.

use anyhow::Context;
use futures_util::FutureExt;
use futures_util::future::try_join_all;
use lockwright::Client;
use support::proxy::{Direction, Proxy};
use support::service::Service;
use tokio::time::sleep;

use super::{grant_lease, run};
use crate::ephemeral::{
    assert_fenced_value_is_refused, assert_suspended_acquire_leaves_no_node,
    assert_unresponsive_waiter_expires, next_token,
};
use crate::harness::LEASE;
use crate::{MILLI, Result};

#[tokio::test]
#[ignore = "needs etcd"]
async fn foreign_keys_are_not_lock_state() -> Result {
    let server = Service::etcd();
    let lease = grant_lease(&server)?;
    for (key, value) in [
        ("a/leader", "node1"),
        ("a/alive", ""),
        ("a/write/7", ""),
        ("a/write/status", "node 1 1 up"),
        (&format!("a/{lease}"), "an election candidate"),
    ] {
        run(&server, &["put", key, value, "--lease", &lease])?;
    }
    let before = run(&server, &["get", "--prefix", "a/"])?;
    let client = Client::connect(server.url()).await?;
    assert!(client.inspect("*").await?.is_empty());

    let _guard = client.lock("a").try_lock().await?.context("a free lock")?;
    client.force_release(&client.inspect("a").await?[0]).await?;
    assert_eq!(run(&server, &["get", "--prefix", "a/"])?, before);
    Ok(())
}

#[tokio::test]
#[ignore = "needs etcd"]
async fn go_keys_belong_to_exactly_one_lock() -> Result {
    let server = Service::etcd();
    let lease = grant_lease(&server)?;
    // An `RWMutex` reader of `a`, and a `Mutex` named `a/write`.
    for key in ["a/read/1700000000000000000", &format!("a/write/{lease}")] {
        run(&server, &["put", key, "", "--lease", &lease])?;
    }
    let client = Client::connect(server.url()).await?;
    assert!(client.lock("a/write").try_lock().await?.is_none());
    assert!(client.lock("a").try_lock().await?.is_none());
    assert!(client.rw_lock("a").read().try_lock().await?.is_some());
    Ok(())
}

#[tokio::test]
#[ignore = "needs etcd"]
async fn foreign_value_is_not_overwritten() -> Result {
    let server = Service::etcd();
    let lease = grant_lease(&server)?;
    run(&server, &["put", "text:fenced", "theirs"])?;
    run(&server, &["put", "empty:fenced", ""])?;
    run(
        &server,
        &["put", "leased:fenced", "1 up", "--lease", &lease],
    )?;
    let before = run(&server, &["get", "--prefix", ""])?;
    let client = Client::connect(server.url()).await?;
    for name in ["text", "empty", "leased"] {
        assert_fenced_value_is_refused(&client, name).await;
    }
    assert_eq!(run(&server, &["get", "--prefix", ""])?, before);
    Ok(())
}

#[tokio::test]
#[ignore = "needs etcd"]
async fn suspended_acquire_leaves_no_node() -> Result {
    assert_suspended_acquire_leaves_no_node(&Service::etcd().url()).await
}

#[tokio::test]
#[ignore = "needs etcd"]
async fn suspended_keep_for_succeeds_only_if_the_hold_is_kept() -> Result {
    let server = Service::etcd();
    let client = Client::connect(server.url()).lease(LEASE).await?;
    let suspend_after = async |polls: u32| -> Result {
        let name = polls.to_string();
        let mut keep = Box::pin(client.lock(&name).await?.keep_for(100 * LEASE));
        for _ in 0..polls {
            if let Some(result) = (&mut keep).now_or_never() {
                return Ok(result?);
            }
            sleep(200 * MILLI).await;
        }
        sleep(2 * LEASE).await; // longer than an unfinished request keeps its node
        if keep.await.is_ok() {
            assert_eq!(client.inspect(&name).await?.len(), 1, "{polls} polls");
        }
        Ok(())
    };
    try_join_all((1..=6).map(suspend_after)).await?;
    Ok(())
}

/// With this lease, the client takes 10 s to abandon the member.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs etcd"]
async fn keep_for_survives_a_hung_member() -> Result {
    let server = Service::etcd();
    let proxy = Proxy::to(server.port());
    let client = Client::connect(server.url_at(proxy.port()) + "?lease=60s").await?;
    let guard = client.lock("a").await?;
    proxy.drop_traffic(Direction::ToClient);
    guard.keep_for(100 * LEASE).await?;
    assert_eq!(client.inspect("a").await?.len(), 1);
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs etcd"]
async fn unresponsive_waiter_expires_after_one_lease() -> Result {
    let server = Service::etcd();
    assert_unresponsive_waiter_expires("etcd", server.port(), || {
        let leases = run(&server, &["lease", "list"])?
            .lines()
            .skip(1)
            .map(|id| run(&server, &["lease", "timetolive", id]))
            .collect::<Result<String>>()?;
        assert!(leases.contains(&format!("TTL({LEASE:?})")), "{leases}");
        Ok(())
    })
    .await
}

/// Follows the recovery procedure in `docs/backends/etcd.md`.
#[tokio::test]
#[ignore = "needs etcd"]
async fn advancing_the_revision_restores_token_order() -> Result {
    let (original, wiped) = (Service::etcd(), Service::etcd());
    let mut highest = 0;
    for _ in 0..5 {
        highest = next_token(&original.url()).await?;
    }
    assert!(next_token(&wiped.url()).await? < highest);

    for _ in 0..highest / 64 {
        run(&wiped, &["put", "lockwright-recovery", ""])?;
    }
    assert!(next_token(&wiped.url()).await? > highest);
    Ok(())
}
