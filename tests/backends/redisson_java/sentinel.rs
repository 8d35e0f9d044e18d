//! A primary and a replica behind three Sentinels.

use support::sentinel::Group;
use support::server::Server;
use support::time::{eventually, with_timeout};

use super::peers::Peers;
use crate::Result;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs Redis and Java"]
async fn shares_locks_with_java_across_a_failover() -> Result {
    let mut group = Group::start(1).await;
    let url = group.url().replace("redis-", "redisson-");
    let ports = group.servers.iter().map(Server::port).collect();
    let mut peers = Peers::start(&url, "sentinel", ports).await?;
    peers.assert_handoffs("before").await?;
    peers.assert_other_locks_exclude().await?;
    let queue = peers.queue("queue").await?;
    peers.assert_fifo_order(queue).await?;
    peers.assert_timed_waits_keep_their_order().await?;

    let guard = peers.client.lock("ours").await?;
    peers.expect("one lock lock theirs", "locked").await;
    let waiter = peers.rust_waiter("lock", "theirs").await;
    group.settle(1).await;
    let primary = group.primary();
    group.servers[primary].kill();
    peers.ports.remove(primary);
    eventually("the failover", || {
        group.agrees() && group.primary() != primary
    })
    .await;

    peers.wait_until_java_is_excluded("lock", "ours").await;
    guard.unlock().await?;
    assert!(!waiter.is_finished());
    peers.expect("one unlock lock theirs", "unlocked").await;
    with_timeout("the lock", waiter).await??.unlock().await?;
    peers.assert_handoffs("after").await
}
