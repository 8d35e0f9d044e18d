//! Clusters and Sentinel groups that are only partly healthy.

use client_support::clients::wait_for_waiters;
use lockwright::{Client, ConnectError, LockError};
use support::cluster::Cluster;
use support::sentinel::{Sentinel, start_primary, start_replica};
use support::server::Server;
use support::time::with_timeout;
use tokio::time::timeout;

use crate::{Result, SECOND};

#[tokio::test]
#[ignore = "needs Redis"]
async fn connects_while_one_shard_is_down() -> Result {
    let mut cluster = Cluster::start(3, 0).await;
    cluster.nodes[2].kill();
    for _ in 0..24 {
        let client = Client::connect(cluster.url()).await?;
        // `b` hashes to the first node.
        client.lock("b").await?.unlock().await?;
    }
    Ok(())
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn lock_on_an_unreachable_migration_target_is_not_reported_as_free() -> Result {
    let mut cluster = Cluster::start(1, 1).await;
    let client = Client::connect(cluster.url()).await?;
    let _guard = client.lock("a").await?;
    cluster.open_slot(cluster.ok(0, "CLUSTER KEYSLOT a").int() as usize, 0, 1);
    let port = cluster.nodes[1].port();
    cluster.ok(
        0,
        &format!("MIGRATE 127.0.0.1 {port} lockwright:{{a}} 0 5000"),
    );
    cluster.nodes[1].kill();

    let answer = client.lock("a").is_locked().await;
    assert!(
        matches!(answer, Err(LockError::Unavailable(_))),
        "{answer:?}"
    );
    Ok(())
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn holders_renew_during_a_slot_migration() -> Result {
    let cluster = Cluster::start(1, 1).await;
    let client = Client::connect(cluster.url()).lease(4 * SECOND).await?;
    let guards = [client.lock("unmoved").await?, client.lock("moved").await?];
    let slots = ["unmoved", "moved"]
        .map(|name| cluster.ok(0, &format!("CLUSTER KEYSLOT {name}")).int() as usize);
    slots.iter().for_each(|slot| cluster.open_slot(*slot, 0, 1));
    let port = cluster.nodes[1].port();
    cluster.ok(
        0,
        &format!("MIGRATE 127.0.0.1 {port} lockwright:{{moved}} 0 5000"),
    );

    assert!(timeout(6 * SECOND, guards[0].lost()).await.is_err());
    for name in ["unmoved", "moved"] {
        assert_eq!(client.inspect(name).await?[0].holders.len(), 1);
    }
    slots.iter().for_each(|slot| cluster.move_slot(*slot, 0, 1));
    for guard in guards {
        guard.unlock().await?;
    }
    Ok(())
}

/// Once the handoff has emptied the queue, the server takes that key for one that has moved.
#[tokio::test]
#[ignore = "needs Redis"]
async fn last_waiter_receives_the_lock_during_a_slot_migration() -> Result {
    let cluster = Cluster::start(1, 1).await;
    let holder = Client::connect(cluster.url()).await?;
    let client = Client::connect(cluster.url()).await?;
    // A reader takes the general rules, and a writer the fast path.
    for (name, lock) in [
        ("read", client.rw_lock("read").read()),
        ("write", client.rw_lock("write").write()),
    ] {
        let guard = holder.rw_lock(name).write().await?;
        let waiter = tokio::spawn(lock.lock());
        wait_for_waiters(&holder, name, 1).await;
        let slot = cluster.ok(0, &format!("CLUSTER KEYSLOT {name}")).int() as usize;
        cluster.open_slot(slot, 0, 1);
        with_timeout("the release", guard.unlock()).await?;
        let next = with_timeout("the handoff", waiter).await??;
        cluster.move_slot(slot, 0, 1);
        next.unlock().await?;
    }
    Ok(())
}

fn monitor(server: &Server, settings: &str) -> Sentinel {
    Sentinel::start(&format!("127.0.0.1 {}", server.port()), settings)
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn stale_sentinel_is_skipped() -> Result {
    let primary = start_primary();
    let (demoted, hung) = (start_replica(&primary), Server::start());
    hung.signal("STOP");
    let current = monitor(&primary, "");
    for former_primary in [&demoted, &hung] {
        let stale = monitor(former_primary, "");
        for [first, second] in [
            [stale.port(), current.port()],
            [current.port(), stale.port()],
        ] {
            let url = format!("redis-sentinel://127.0.0.1:{first},127.0.0.1:{second}/main");
            Client::connect(url).await?.lock("a").await?.unlock().await?;
        }
    }
    Ok(())
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn sentinel_authentication_errors_name_the_option() {
    let server = Server::start();
    let sentinel = monitor(&server, "requirepass sesame");
    for options in ["", "?sentinel_password=wrong"] {
        let url = format!(
            "redis-sentinel://:sesame@127.0.0.1:{}/main{options}",
            sentinel.port()
        );
        let refusal = Client::connect(url).await;
        assert!(
            matches!(&refusal, Err(ConnectError::Refused(message)) if message.contains("sentinel_password")),
            "{refusal:?}"
        );
    }
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn stale_sentinel_does_not_hide_an_announced_failover() -> Result {
    use support::resp::Reply;
    use support::time::eventually;

    let old = start_primary();
    let new = start_replica(&old);
    support::sentinel::wait_for_replicas(&old, 1).await;
    let (current, stale) = (monitor(&old, ""), monitor(&old, ""));
    // Cut the stale Sentinel off from the other's announcements.
    for command in ["SUBSCRIBE", "PUBLISH"] {
        stale.connection().ok(&[
            "SENTINEL",
            "SET",
            "main",
            "rename-command",
            command,
            "DISABLED",
        ]);
    }
    for sentinel in [&stale, &current] {
        sentinel.connection().ok(&["SENTINEL", "RESET", "main"]);
    }
    // The first query goes to the second address.
    let client = Client::connect(format!(
        "redis-sentinel://127.0.0.1:{},127.0.0.1:{}/main",
        stale.port(),
        current.port()
    ))
    .await?;
    eventually("the failover to start", || {
        !matches!(
            current.connection().call(&["SENTINEL", "FAILOVER", "main"]),
            Reply::Error(_)
        )
    })
    .await;

    // Watch the old primary, because the promotion closes all connections to the new one.
    eventually("the client to move", || {
        old.connection().ok(&["PUBSUB", "CHANNELS", "lockwright:*"]).items().is_empty()
    })
    .await;
    let old_role = old.connection().ok(&["ROLE"]).items()[0].text();
    assert_eq!(old_role, "master", "the client waited for the demotion");
    let _guard = client.lock("a").await?;
    assert_eq!(new.connection().ok(&["EXISTS", "lockwright:{a}"]).int(), 1);
    Ok(())
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn hung_shard_does_not_delay_renewals_on_others() -> Result {
    let cluster = Cluster::start(3, 0).await;
    cluster.set("cluster-node-timeout 60000");
    let client = Client::connect(cluster.url()).lease(2 * SECOND).await?;
    // `b` hashes to the first node, and `a` to the last.
    let healthy = client.lock("b").await?;
    let _hung = client.lock("a").lease(6 * SECOND).await?;
    cluster.nodes[2].signal("STOP");
    assert!(timeout(6 * SECOND, healthy.lost()).await.is_err());
    Ok(())
}
