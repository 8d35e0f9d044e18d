//! Under a `volatile-*` policy, a key has no expiry while it is held, and gets one back afterwards.

use std::future::pending;
use std::time::Duration;

use client_support::caches::try_get;
use lockwright::Client;
use support::server::Server;
use support::time::{eventually, with_timeout_after};
use support::worker::{self, Worker, report};
use tokio::time::sleep;

use super::deployment::{Deployment, VOLATILE_LRU, epoch_field, time_to_live, wait_for_gate};
use crate::harness::{command, connect};
use crate::{MILLI, Result, SECOND};

const SWEEP_INTERVAL: Duration = Duration::from_secs(15);

/// Stores three times as much as fits, as another application's cache might.
fn overfill(server: &Server) {
    let (mut connection, value) = (server.connection(), "x".repeat(50_000));
    for page in 0..500 {
        connection.ok(&["SET", &format!("page:{page}"), &value, "EX", "3600"]);
    }
    assert!(!command(server, "INFO stats").text().contains("evicted_keys:0"));
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn held_keys_survive_memory_pressure_and_expire_once_released() -> Result {
    for without in [&[][..], &["+persist", "+hlen"]] {
        let deployment = Deployment::restricted(without);
        let (server, names) = (
            &deployment.servers[0],
            ["new", "used", "read", "permit", "x", "y"],
        );
        let (holder, rival) = tokio::join!(deployment.connect(), deployment.connect());
        // Its key then has an expiry, which the next holder must remove.
        rival.lock("used").await?.unlock().await?;
        let guards = [
            holder.lock("new").await?,
            holder.fair_lock("used").await?,
            holder.rw_lock("read").read().await?,
            holder.semaphore("permit", 2).await?,
            holder.lock_all(["x", "y"]).await?,
        ];
        let cache = holder.cache("c", 10);
        try_get(&cache, "a", 1).await?;

        // This blocks the clients' thread, so no reclaim can hide an eviction.
        overfill(server);
        for name in names.into_iter().chain(["c:a"]) {
            assert_eq!(time_to_live(server, name), -1, "{name} without {without:?}");
        }
        // Otherwise the released keys would be evicted too.
        command(server, "CONFIG SET maxmemory 100mb");
        assert!(rival.lock("new").try_lock().await?.is_none());
        rival.cache::<u32>("c", 10).write("a").await?.unlock().await?;
        assert_eq!(try_get(&cache, "a", 2).await?, 2);
        for guard in guards {
            guard.unlock().await?;
        }
        for name in names {
            assert!(time_to_live(server, name) > 0, "{name} without {without:?}");
        }
    }
    Ok(())
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn sweep_expires_the_keys_of_a_killed_holder_and_an_ended_kept_lock() -> Result {
    if let Some(url) = worker::config() {
        let client = Client::connect(url).lease(3 * SECOND).await?;
        let _guards = [
            client.lock("killed").await?,
            client.rw_lock("reader").read().await?,
        ];
        report("held");
        return pending().await;
    }
    let server = Server::start_with(&VOLATILE_LRU);
    let client = connect(server.url()).await;
    let test =
        "data_loss::eviction::sweep_expires_the_keys_of_a_killed_holder_and_an_ended_kept_lock";
    let mut holder = Worker::start(test, &server.url());
    holder.wait_for("held").await;
    let live = client.lock("live").await?;
    client.lock("kept").await?.keep_for(3 * SECOND).await?;
    client.lock("still-kept").await?.keep_for(600 * SECOND).await?;
    command(&server, "HSET lockwright:{foreign} token mine");
    let ended = ["killed", "reader", "kept"];
    assert_eq!(ended.map(|name| time_to_live(&server, name)), [-1; 3]);
    holder.kill();

    with_timeout_after("the sweep", 2 * SWEEP_INTERVAL, async {
        while !ended.iter().all(|name| time_to_live(&server, name) > 0) {
            sleep(100 * MILLI).await;
        }
    })
    .await;
    for name in ["live", "still-kept", "foreign"] {
        assert_eq!(time_to_live(&server, name), -1, "{name}");
    }
    Ok(live.unlock().await?)
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn unused_namespace_leaves_only_keys_with_an_expiry() -> Result {
    for settings in [&[][..], &VOLATILE_LRU] {
        let server = Server::start_with(settings);
        let client = connect(server.url()).await;
        client.lock("a").await?.unlock().await?;
        client.fair_lock("b").call_to_completion(async |_| anyhow::Ok(())).await?;
        client.lock_all(["x", "y"]).await?.unlock().await?;
        let cache = client.cache("c", 10);
        try_get(&cache, "a", 1).await?;
        let _released_by_closing = client.rw_lock("d").read().await?;
        client.close().await;
        eventually("the client to leave", || server.clients().is_empty()).await;

        let mut keys = command(&server, "KEYS *").strings();
        assert!(keys.iter().any(|key| key.contains("epoch")), "{keys:?}");
        keys.retain(|key| server.connection().ok(&["PTTL", key]).int() == -1);
        assert_eq!(keys, [""; 0], "{settings:?}");
    }
    Ok(())
}

/// Its eviction would start the wait again.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs Redis"]
async fn epoch_is_pinned_for_the_wait_after_a_restart() -> Result {
    let mut server = Server::start_with(&VOLATILE_LRU);
    let client = connect(server.url()).await;
    let _guard = client.lock("a").await?;
    server.restart();
    let field = |name| epoch_field(&server, "lockwright", name)?.parse::<i64>().ok();
    eventually("a new epoch", || field("began").is_some()).await;
    assert_eq!(field("pinned"), field("began").map(|it| it + 4_000_000));

    wait_for_gate(&client).await?;
    let key = command(&server, "KEYS *epoch*").strings().concat();
    assert!(command(&server, &format!("PTTL {key}")).int() > 0);
    Ok(())
}
