//! After a failover, a writer repeats the invalidations that were lost, and no others.

use std::pin::pin;

use futures_util::future::try_join_all;
use lockwright::{Cache, Client};
use support::cluster::Cluster;
use support::failover::{Failover, Route};
use support::logs;
use support::proxy::Proxy;
use support::sentinel::{start_primary, start_replica, wait_for_replicas};
use support::server::Server;
use support::time::{eventually, with_timeout};
use tokio::time::timeout;

use crate::harness::{command, connect};
use crate::{Result, SECOND};

const OFFSET_QUERY: &str = "INFO replication";

/// Enough for some to be on each shard.
const KEYS: usize = 20;

/// Makes the slow log record every command from now on.
fn start_log(server: &Server) {
    command(server, "CONFIG SET slowlog-log-slower-than 0");
    command(server, "CONFIG SET slowlog-max-len 100000");
    command(server, "SLOWLOG RESET");
}

fn logged(server: &Server, text: &str) -> usize {
    let log = command(server, "SLOWLOG GET 100000");
    let commands = log.items().iter().map(|entry| entry.items()[3].strings().join(" "));
    commands.filter(|it| it.contains(text)).count()
}

/// The second check shows that the client has the reply to the first.
async fn wait_for_checkpoint(server: &Server) {
    let before = logged(server, OFFSET_QUERY);
    eventually("two health checks", || {
        logged(server, OFFSET_QUERY) >= before + 2
    })
    .await;
}

async fn promote(replica: &Server) {
    let is_linked = || command(replica, OFFSET_QUERY).text().contains("master_link_status:up");
    eventually("the replication link", is_linked).await;
    command(replica, "REPLICAOF NO ONE");
}

fn cache(client: &Client, name: &str) -> Cache<u32> {
    client.cache(name, KEYS)
}

fn keys() -> impl Iterator<Item = String> {
    (0..KEYS).map(|key| key.to_string())
}

async fn write_all(cache: &Cache<u32>) -> Result {
    for key in keys() {
        cache.write(&key).call_to_completion(async |_| anyhow::Ok(())).await?;
    }
    Ok(())
}

/// Connects a client that wrote the cache `early` ten minutes ago.
async fn aged_writer(url: String) -> Result<Client> {
    let writer = connect(url).await;
    write_all(&cache(&writer, "early")).await?;
    tokio::time::pause();
    tokio::time::advance(600 * SECOND).await;
    tokio::time::resume();
    Ok(writer)
}

async fn assert_only_lost_writes_are_repeated(route: Route) -> Result {
    let mut servers = Failover::start(route).await;
    let writer = aged_writer(servers.url()).await?;
    let long = cache(&writer, "long");
    let guards = try_join_all(keys().map(|key| long.write(&key).lock())).await?;
    start_log(servers.old_primary());
    wait_for_checkpoint(servers.old_primary()).await;

    let reader = connect(servers.promote().await).await;
    reader.lock_all(["a", "b", "c"]).is_locked().await?; // waits for every shard
    let values = cache(&reader, "lost");
    for key in keys() {
        values.get(&key, async { anyhow::Ok(1) }).await?;
    }
    try_join_all(guards.into_iter().map(|guard| guard.unlock())).await?;
    write_all(&cache(&writer, "lost")).await?;
    assert!(values.entry_count() > 0, "no write was lost");

    start_log(servers.new_primary());
    servers.finish();
    // On a cluster, only a request makes the client look for a new primary at once.
    write_all(&cache(&writer, "later")).await?;
    eventually("the invalidations", || values.entry_count() == 0).await;
    eventually("the long writes", || {
        logged(servers.new_primary(), "{long:") > 0
    })
    .await;
    // Older writes would follow those.
    let _busy = writer.lock("busy").await?;
    wait_for_checkpoint(servers.new_primary()).await;
    assert_eq!(logged(servers.new_primary(), "{early:"), 0);
    Ok(())
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn only_lost_writes_are_repeated_with_sentinel() -> Result {
    assert_only_lost_writes_are_repeated(Route::Sentinel).await
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn only_lost_writes_are_repeated_behind_a_proxy() -> Result {
    assert_only_lost_writes_are_repeated(Route::Proxy).await
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn only_lost_writes_are_repeated_on_a_cluster() -> Result {
    assert_only_lost_writes_are_repeated(Route::Cluster { shards: 2 }).await
}

/// With no primary left to ask, the client first connects to the new one as a seed.
#[tokio::test]
#[ignore = "needs Redis"]
async fn only_lost_writes_are_repeated_on_a_seed_node() -> Result {
    assert_only_lost_writes_are_repeated(Route::Cluster { shards: 1 }).await
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn every_write_is_repeated_if_info_is_denied() -> Result {
    let mut servers = Failover::start(Route::Sentinel).await;
    for server in [servers.old_primary(), servers.new_primary()] {
        command(server, "ACL SETUSER app on >secret ~* &* +@all -info");
    }
    let _writer = aged_writer(servers.url().replace("://", "://app:secret@")).await?;
    servers.promote().await;
    start_log(servers.new_primary());
    servers.finish();
    let is_repeated = |key| logged(servers.new_primary(), &format!("{{early:{key}}}")) > 0;
    eventually("the repetition", || keys().all(is_repeated)).await;
    Ok(())
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn every_write_is_repeated_if_a_shard_is_removed() -> Result {
    let cluster = Cluster::start(1, 1).await;
    let slot = cluster.slot_of("a");
    cluster.move_slot(slot, 0, 1);
    let writer = aged_writer(cluster.url()).await?;
    start_log(&cluster.nodes[0]);
    cluster.move_slot(slot, 1, 0);
    let _guard = writer.lock("a").await?;
    eventually("the repetition", || {
        logged(&cluster.nodes[0], "{early:") >= KEYS
    })
    .await;
    Ok(())
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn first_write_is_repeated_if_the_client_is_older_than_the_replica() -> Result {
    let old = start_primary();
    let proxy = Proxy::to(old.port());
    let writer = connect(proxy.url()).await;
    let new = start_replica(&old);
    promote(&new).await;
    start_log(&old);
    cache(&writer, "lost").write("a").await?.unlock().await?;
    eventually("a health check", || logged(&old, OFFSET_QUERY) > 0).await;
    writer.ping().await?;

    start_log(&new);
    proxy.redirect_after(0, new.port());
    proxy.disconnect();
    eventually("the repetition", || logged(&new, "{lost:a}") > 0).await;
    Ok(())
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn failed_repetition_is_tried_again_after_the_next_failover() -> Result {
    let (servers, _logs) = (Failover::start(Route::Proxy).await, logs::collect());
    let (proxy, second) = (
        Proxy::to(servers.old_primary().port()),
        servers.new_primary(),
    );
    let writer = connect(proxy.url() + "?name=app").await;
    let _busy = writer.lock("app-busy").await?;
    servers.promote().await;
    cache(&writer, "lost").write("a").await?.unlock().await?;
    command(
        second,
        "ACL SETUSER default resetkeys ~lockwright:{app-* ~lockwright:{lockwright:epoch:*",
    );
    start_log(second);
    proxy.redirect_after(0, second.port());
    proxy.disconnect();
    let has_failed = || logs::thread_lines().iter().any(|it| it.contains("could not repeat"));
    eventually("the failure", has_failed).await;
    wait_for_checkpoint(second).await;

    writer.lock("app-later").await?.unlock().await?;
    let third = start_replica(second);
    promote(&third).await;
    start_log(&third);
    proxy.redirect_after(0, third.port());
    proxy.disconnect();
    eventually("the repetition", || logged(&third, "{lost:a}") > 0).await;
    Ok(())
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn repetition_behind_a_proxy_leaves_plain_readers_alone() -> Result {
    let mut servers = Failover::start(Route::Proxy).await;
    let writer = connect(servers.url()).await;
    let _busy = writer.lock("busy").await?;
    let reader = connect(servers.promote().await).await;
    for name in ["plain", "unread"] {
        writer.rw_lock(name).write().await?.unlock().await?;
    }
    let _held = reader.rw_lock("plain").read().await?;
    start_log(servers.new_primary());
    servers.finish();

    let mut repetition = pin!(async {
        let primary = servers.new_primary();
        eventually("the repetition", || logged(primary, "{unread}") > 0).await;
        wait_for_checkpoint(primary).await;
    });
    while timeout(SECOND / 20, &mut repetition).await.is_err() {
        let guard = reader.rw_lock("plain").read().try_lock().await?;
        guard.expect("no writer waits").unlock().await?;
    }
    Ok(())
}

/// A plain reader and a cache hold the lock of a lost write. The reader stays.
async fn assert_lookup_does_not_wait_for_a_plain_reader(route: Route) -> Result {
    let mut servers = Failover::start(route).await;
    let writer = connect(servers.url()).await;
    let _busy = writer.lock("busy").await?;
    let url = servers.promote().await;
    let (reporter, reader) = (connect(url.clone()).await, connect(url).await);
    let report = reporter.rw_lock("lost:a").read().await?;
    let values = cache(&reader, "lost");
    values.get("a", async { anyhow::Ok(1) }).await?;
    cache(&writer, "lost").write("a").await?.unlock().await?;
    assert_eq!(values.entry_count(), 1, "the write was not lost");

    servers.finish();
    // On a cluster, only a request makes the client look for a new primary at once.
    writer.lock("later").await?.unlock().await?;
    eventually("the invalidation", || values.entry_count() == 0).await;
    let lookup = values.get("a", async { anyhow::Ok(2) });
    assert_eq!(*with_timeout("the lookup", lookup).await?, 2);
    Ok(report.unlock().await?)
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn lookup_does_not_wait_for_a_plain_reader_behind_a_proxy() -> Result {
    assert_lookup_does_not_wait_for_a_plain_reader(Route::Proxy).await
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn lookup_does_not_wait_for_a_plain_reader_with_sentinel() -> Result {
    assert_lookup_does_not_wait_for_a_plain_reader(Route::Sentinel).await
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn lookup_does_not_wait_for_a_plain_reader_on_a_cluster() -> Result {
    assert_lookup_does_not_wait_for_a_plain_reader(Route::Cluster { shards: 1 }).await
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn reconnect_and_empty_restart_repeat_nothing() -> Result {
    let mut primary = start_primary();
    let _replica = start_replica(&primary);
    wait_for_replicas(&primary, 1).await;
    let writer = connect(primary.url()).await;
    write_all(&cache(&writer, "early")).await?;
    for restarts in [false, true] {
        if restarts {
            // The client cannot run until the log has started, because this blocks its only thread.
            primary.restart();
            primary.connection().ok(&["WAIT", "1", "10000"]);
        }
        start_log(&primary);
        command(&primary, "CLIENT KILL TYPE pubsub");
        let guard = writer.lock("busy").await?;
        wait_for_checkpoint(&primary).await;
        guard.unlock().await?;
        assert_eq!(logged(&primary, "{early:"), 0);
    }
    Ok(())
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn health_check_is_one_command_and_stops_asking_for_denied_offsets() -> Result {
    let servers = Failover::start(Route::Proxy).await;
    let primary = servers.old_primary();
    command(primary, "ACL SETUSER app on >secret ~* &* +@all");
    let proxy = Proxy::to(primary.port());
    let client = connect(proxy.url().replace("://", "://app:secret@")).await;
    // A stall of the machine can cause a handshake, which has both commands.
    let allowance = || 3 * (proxy.connections() as u64 - 1);
    let _guards = (client.lock("a").await?, client.rw_lock("b").read().await?);
    let hellos = || primary.command_calls(&["hello"]);
    let wait_for_hellos = async || {
        let before = hellos();
        eventually("two health checks", || hellos() >= before + 2).await;
    };
    start_log(primary);
    let before = hellos();
    wait_for_checkpoint(primary).await;
    assert!(hellos() <= before + allowance());

    command(primary, "ACL SETUSER app -info");
    wait_for_hellos().await;
    let denials = command(primary, "ACL LOG");
    let count = denials.items()[0].items()[1].int() as u64;
    assert!(count <= 1 + allowance(), "{denials:?}");
    Ok(())
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn health_check_of_a_writer_notices_a_demotion() -> Result {
    let (server, other) = (Server::start(), Server::start());
    let client = connect(server.url() + "?lease=10min").await;
    let _guard = client.rw_lock("a").write().await?;
    let connection = server.clients()[0]["id"].clone();
    command(&server, &format!("REPLICAOF 127.0.0.1 {}", other.port()));
    eventually("the reconnect", || {
        server.clients().iter().all(|it| it["id"] != connection)
    })
    .await;
    Ok(())
}
