//! A cluster of three shards, with Java in each of its publish modes.

use std::time::Duration;

use client_support::clients::wait_for_waiters;
use support::cluster::Cluster;
use support::server::Server;
use support::time::{eventually, with_timeout};

use super::peers::Peers;
use crate::Result;
use crate::redisson_cluster::{TAG, channels};

/// The replica of the second node.
const REPLICA: usize = 3;

/// Java's default, which is `PUBLISH` on Redis 6.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs Redis and Java"]
async fn shares_locks_with_java_through_spublish() -> Result {
    assert_shares_locks("AUTO").await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs Redis and Java"]
async fn shares_locks_with_java_through_publish() -> Result {
    assert_shares_locks("OFF").await
}

async fn assert_shares_locks(mode: &str) -> Result {
    let mut cluster = Cluster::start(3, 1).await;
    cluster.replicate(1, REPLICA).await;
    let ports = cluster.nodes.iter().map(Server::port).collect();
    let mut peers = Peers::start(&cluster.redisson_url(), mode, ports).await?;

    // Without a hash tag, the names are spread over the nodes.
    peers.assert_handoffs("plain").await?;
    peers.assert_other_locks_exclude().await?;
    let name = format!("{TAG}queue");
    let queue = peers.queue(&name).await?;
    assert_eq!(peers.client.inspect(&name).await?[0].waiters.len(), 6);
    // Rust subscribes in both ways, and Java in one.
    let is_sharded = mode == "AUTO" && cluster.has_shard_channels();
    let plain_count = if is_sharded { 3 } else { 6 };
    eventually("the plain subscriptions", || {
        let plain = (0..=REPLICA).flat_map(|node| channels(&cluster, node, "CHANNELS"));
        plain.filter(|channel| channel.contains(&name)).count() == plain_count
    })
    .await;
    peers.assert_fifo_order(queue).await?;

    let migrate = async |_: &mut Peers| cluster.move_slot(cluster.slot_of(TAG), 0, 1);
    if is_sharded {
        assert_survives_lost_subscriptions(&mut peers, migrate).await?;
        assert_orders_a_new_process(&mut peers, "migrated").await?;
    } else {
        let queue = peers.queue(&format!("{TAG}migrating")).await?;
        assert_survives(&mut peers, "migration", migrate).await?;
        peers.assert_fifo_order(queue).await?;
    }
    peers.assert_handoffs(&format!("{TAG}after-migration")).await?;

    let fail_over = async |peers: &mut Peers| {
        // A replica that has not learned of the migration would not take the slot over.
        eventually("the replica's slot map", || {
            let nodes = cluster.ok(REPLICA, "CLUSTER NODES").text();
            let slot = format!(" {} ", cluster.slot_of(TAG));
            nodes.contains(&slot)
        })
        .await;
        let mut primary = cluster.nodes[1].connection();
        primary.ok(&["SET", &format!("{TAG}written-last"), ""]);
        assert_eq!(primary.ok(&["WAIT", "1", "20000"]).int(), 1);
        cluster.nodes[1].kill();
        peers.ports.remove(1);
        cluster.ok(REPLICA, "CLUSTER FAILOVER TAKEOVER");
    };
    if is_sharded {
        assert_survives(&mut peers, "failover", fail_over).await?;
        assert_orders_a_new_process(&mut peers, "failed").await?;
    } else {
        let queue = peers.queue(&format!("{TAG}failing")).await?;
        assert_survives(&mut peers, "failover", fail_over).await?;
        peers.assert_fifo_order(queue).await?;
    }
    peers.assert_handoffs(&format!("{TAG}after-failover")).await?;

    // An operator frees the lock of a crashed Java process, whose fair waiter is then skipped.
    let (held, awaited) = (format!("{TAG}held"), format!("{TAG}awaited"));
    peers.expect(&format!("one lock lock {held}"), "locked").await;
    let guard = peers.client.fair_lock(&awaited).await?;
    peers.java.send(&format!("two lock fair {awaited}"));
    peers.wait_for_fair_java_waiters(&awaited, 1).await;
    let waiters = [
        peers.rust_waiter("lock", &held).await,
        peers.rust_waiter("fair", &awaited).await,
    ];
    peers.java.kill();
    let seen = peers.client.inspect(&held).await?;
    peers.client.force_release(&seen[0]).await?;
    guard.unlock().await?;
    for waiter in waiters {
        with_timeout("the lock", waiter).await??.unlock().await?;
    }
    Ok(())
}

/// Asserts that holds and a Rust waiter's subscriptions outlast a change of the primary for [`TAG`].
async fn assert_survives(
    peers: &mut Peers,
    what: &str,
    change: impl AsyncFnOnce(&mut Peers),
) -> Result {
    let [ours, theirs] = ["ours", "theirs"].map(|it| format!("{TAG}{what}-{it}"));
    let guard = peers.lock("read", &ours).await?;
    peers.expect(&format!("one lock lock {theirs}"), "locked").await;
    let waiter = peers.rust_waiter("lock", &theirs).await;

    change(peers).await;

    peers.wait_until_java_is_excluded("write", &ours).await;
    guard.unlock().await?;
    assert!(!waiter.is_finished());
    peers.expect(&format!("one unlock lock {theirs}"), "unlocked").await;
    Ok(with_timeout("the lock", waiter).await??.unlock().await?)
}

/// After a change of the primary, Redisson can believe in a shard subscription that no server has.
/// So only the Rust client lives through the change.
async fn assert_orders_a_new_process(peers: &mut Peers, what: &str) -> Result {
    peers.restart_java("AUTO").await;
    let queue = peers.queue(&format!("{TAG}{what}")).await?;
    peers.assert_fifo_order(queue).await
}

/// Redisson does not restore the shard subscriptions that a migration ends. Such a waiter retries
/// when the lease that it last saw has passed, and must not block the Rust waiter behind it.
async fn assert_survives_lost_subscriptions(
    peers: &mut Peers,
    migrate: impl AsyncFnOnce(&mut Peers),
) -> Result {
    let name = format!("{TAG}migrating");
    let lock = peers.lock("fair", &name).lease(Duration::from_secs(9));
    let guard = lock.lock().await?;
    peers.java.send(&format!("deaf lock fair {name}"));
    peers.java.send(&format!("deaf unlock fair {name}"));
    peers.wait_for_fair_java_waiters(&name, 1).await;
    let next = tokio::spawn(async move { anyhow::Ok(lock.lock().await?.unlock().await?) });
    wait_for_waiters(&peers.client, &name, 2).await;

    assert_survives(peers, "migration", migrate).await?;
    guard.unlock().await?;
    with_timeout("the Rust waiter", next).await??;
    assert_eq!(peers.java.wait_for("deaf").await, "locked");
    assert_eq!(peers.java.wait_for("deaf").await, "unlocked");
    Ok(())
}
