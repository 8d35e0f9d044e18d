//! The server's `maxmemory-policy`: which ones are refused, and a change under a running client.

use std::time::Duration;

use client_support::caches::{cached, try_get};
use lockwright::{Client, ConnectError};
use support::logs;
use support::proxy::Proxy;
use support::redlock::aged_proxy;
use support::server::Server;
use support::time::with_timeout_after;
use tokio::time::sleep;

use super::deployment::time_to_live;
use crate::harness::{command, connect, redisson_url};
use crate::{MILLI, Result};

const CHECK_INTERVAL: Duration = Duration::from_secs(15);

fn start_server(policy: &str) -> Server {
    Server::start_with(&["--maxmemory", "100mb", "--maxmemory-policy", policy])
}

async fn after_next_check(what: &str, mut condition: impl AsyncFnMut() -> bool) {
    with_timeout_after(what, CHECK_INTERVAL, async {
        while !condition().await {
            sleep(100 * MILLI).await;
        }
    })
    .await;
}

async fn assert_is_refused_unless_allowed(url: String, policy: &str) -> Result {
    let error = Client::connect(&url).await.expect_err("a refusal");
    assert!(matches!(error, ConnectError::Refused(_)), "{url}: {error}");
    let cause = format!("maxmemory-policy is {policy}");
    for part in [&cause, "noeviction", "allow_eviction=true"] {
        assert!(error.to_string().contains(part), "{url}: {error}");
    }
    let client = connect(url + "?allow_eviction=true").await;
    Ok(client.lock("a").await?.unlock().await?)
}

fn redlock_url(proxies: &[Proxy; 3]) -> String {
    let members = proxies.each_ref().map(|it| format!("127.0.0.1:{}", it.port()));
    format!("redlock://{}", members.join(","))
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn volatile_is_refused_where_held_keys_keep_their_expiry() -> Result {
    let servers = ["volatile-lru", "volatile-ttl", "volatile-random"].map(start_server);
    let proxies = servers.each_ref().map(aged_proxy);
    assert_is_refused_unless_allowed(redisson_url(&servers[0]), "volatile-").await?;
    assert_is_refused_unless_allowed(redlock_url(&proxies), "volatile-").await
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn allkeys_is_refused_with_the_remedy_unless_eviction_is_allowed() -> Result {
    let servers = ["allkeys-lru", "allkeys-lfu", "allkeys-random"].map(start_server);
    let proxies = servers.each_ref().map(aged_proxy);
    for url in [
        servers[0].url(),
        redisson_url(&servers[1]),
        redlock_url(&proxies),
    ] {
        assert_is_refused_unless_allowed(url, "allkeys-").await?;
    }
    // Without a limit, the server evicts nothing.
    command(&servers[2], "CONFIG SET maxmemory 0");
    Ok(connect(servers[2].url()).await.lock("b").await?.unlock().await?)
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn running_client_follows_a_change_of_the_policy() -> Result {
    let _logs = logs::collect();
    // Each waits for one periodic check.
    tokio::try_join!(
        assert_volatile_starts_pinning(),
        assert_allkeys_stops_caching_until_undone("allkeys-lru"),
        assert_allkeys_stops_caching_until_undone("noeviction"),
    )?;
    Ok(())
}

async fn assert_volatile_starts_pinning() -> Result {
    let server = start_server("noeviction");
    let client = connect(server.url() + "?lease=600s").await;
    let guard = client.lock("a").await?;
    assert!(time_to_live(&server, "a") > 0);
    command(&server, "CONFIG SET maxmemory-policy volatile-lru");
    after_next_check("the pin", async || time_to_live(&server, "a") == -1).await;
    guard.unlock().await?;
    assert!(time_to_live(&server, "a") > 0);
    Ok(())
}

/// The client learns of the policy `on_reconnect` from a new connection, and of the other one from
/// its periodic check.
async fn assert_allkeys_stops_caching_until_undone(on_reconnect: &str) -> Result {
    let server = start_server("noeviction");
    let set_policy = |policy: &str| {
        command(&server, &format!("CONFIG SET maxmemory-policy {policy}"));
        if policy == on_reconnect {
            command(&server, "CLIENT KILL USER default");
        }
    };
    let client = connect(server.url()).await;
    let (cache, guard) = (client.cache("c", 10), client.lock("a").await?);
    try_get(&cache, "old", 1).await?;

    set_policy("allkeys-lru");
    let address = format!(":{}:", server.port());
    let is_error = |line: &String| {
        line.starts_with("ERROR") && line.contains(&address) && line.contains("allkeys-lru")
    };
    after_next_check("the error", async || {
        logs::thread_lines().iter().any(is_error)
    })
    .await;
    after_next_check("the eviction", async || cached(&cache, "old").is_none()).await;
    for key in ["old", "new"] {
        for value in 2..5 {
            assert_eq!(try_get(&cache, key, value).await?, value, "{key}");
        }
    }

    set_policy("noeviction");
    after_next_check("a hit", async || {
        try_get(&cache, "new", 5).await.is_ok() && cached(&cache, "new") == Some(5)
    })
    .await;
    Ok(guard.unlock().await?)
}
