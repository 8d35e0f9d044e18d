//! Invalidation of cached values.

use std::sync::atomic::{AtomicU64, Ordering::SeqCst};

use client_support::clients::{connect_patiently, wait_for_waiters};
use futures_util::FutureExt;
use futures_util::future::{join_all, select_all};
use lockwright::{Client, LockError};
use support::cluster::Cluster;
use support::logs;
use support::proxy::Proxy;
use support::server::Server;
use support::time::{eventually, with_timeout};
use tokio::time::{Instant, sleep};

use crate::harness::{command, connect};
use crate::{MILLI, Result, SECOND};

/// The replacement server does not know about the cached read, so it admits a writer.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs Redis"]
async fn value_is_invalidated_on_disconnect() -> Result {
    let (first, second) = (Server::start(), Server::start());
    let proxy = Proxy::to(first.port());
    let (reader, writer) = (connect(proxy.url()).await, connect(second.url()).await);
    let (price, cached) = (AtomicU64::new(100), reader.rw_lock("price").cached());
    let get = async || cached.get(async { Ok::<_, LockError>(price.load(SeqCst)) }).await;
    assert_eq!(*get().await?, 100);

    proxy.redirect_after(0, second.port());
    proxy.refuse(true);
    proxy.disconnect();
    let before = proxy.connections();
    eventually("a reconnect attempt", || proxy.connections() > before).await;
    let write_guard = writer.lock("price").await?;
    price.store(80, SeqCst);
    write_guard.unlock().await?;
    let (read, ()) = tokio::join!(with_timeout("the value", get()), async {
        proxy.refuse(false)
    });
    assert_eq!(*read?, 80);
    Ok(())
}

/// Invalidation is pushed to all readers in parallel and does not wait for polling.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs Redis"]
async fn write_invalidates_all_caches_in_one_round_trip() -> Result {
    let (server, latency, price) = (Server::start(), 400 * MILLI, AtomicU64::new(100));
    let proxies = [(); 3].map(|()| Proxy::to(server.port()));
    let caches = proxies
        .each_ref()
        .map(|proxy| async { connect(proxy.url()).await.rw_lock("price").cached() });
    let (caches, writer) = (join_all(caches).await, connect(server.url()).await);
    let read = || {
        join_all(
            caches
                .iter()
                .map(|cache| cache.get(async { Ok::<_, LockError>(price.load(SeqCst)) })),
        )
    };
    assert!(read().await.into_iter().all(|read| *read.unwrap() == 100));
    proxies.iter().for_each(|proxy| proxy.delay(latency));
    // A waiter that is not polled sends no second request.
    let (mut write, published) = (
        Box::pin(writer.lock("price").lock()),
        server.command_calls(&["publish"]),
    );
    assert!((&mut write).now_or_never().is_none());
    eventually("the request", || server.command_calls(&["rpush"]) > 0).await;
    assert!(server.command_calls(&["publish"]) >= published + 3);
    wait_for_waiters(&writer, "price", 0).await;
    let write_guard = write.await?;
    price.store(80, SeqCst);
    write_guard.unlock().await?;
    assert!(read().await.into_iter().all(|read| *read.unwrap() == 80));
    Ok(())
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn reconnect_revalidates_without_reloading() -> Result {
    let _logs = logs::collect();
    let server = Server::start();
    let proxy = Proxy::to(server.port());
    let cache = connect(proxy.url()).await.cache("c", 2000);
    let loads = AtomicU64::new(0);
    let read_all = async || {
        for key in 0..2000 {
            cache
                .get(&key.to_string(), async {
                    anyhow::Ok(loads.fetch_add(1, SeqCst))
                })
                .await?;
        }
        anyhow::Ok(())
    };
    read_all().await?;
    let before = proxy.connections();
    proxy.disconnect();
    eventually("a reconnect", || proxy.connections() > before).await;
    read_all().await?;
    assert_eq!(loads.load(SeqCst), 2000);

    // A slow write is no self-deadlock, although this task loaded the cached value.
    proxy.delay(300 * MILLI);
    cache.write("7").await?.unlock().await?;
    let lines = logs::thread_lines();
    assert!(
        !lines.iter().any(|line| line.contains("forgotten") || line.contains("deadlock")),
        "{lines:?}"
    );
    Ok(())
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn concurrent_callers_share_one_outage() -> Result {
    let mut server = Server::start();
    let client = connect_patiently(Client::connect(server.url()).unavailable_after(SECOND)).await;
    let cached = client.rw_lock("a").cached();
    let get = || Box::pin(cached.get(async { Ok::<_, LockError>(1) }));
    let value = get().await?;
    server.kill();
    with_timeout("the disconnect", cached.changed(&value)).await;
    let (first, _, others) = select_all((0..10).map(|_| get())).await;
    assert!(first.clone().unwrap_err().is_retryable());
    assert_eq!(join_all(others).now_or_never(), Some(vec![first; 9]));
    assert!(client.ping().await.unwrap_err().is_retryable());
    Ok(())
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn idle_cache_renews_only_its_volume_lease() -> Result {
    let server = Server::start();
    let cache = connect(server.url() + "?lease=6s").await.cache("c", 400);
    for key in 0..400 {
        cache.get(&key.to_string(), async { anyhow::Ok(1) }).await?;
    }
    // A renewal reads its hold with one `HMGET`.
    let (before, started) = (server.command_calls(&["hmget"]), Instant::now());
    sleep(4 * SECOND).await;
    let renewals = server.command_calls(&["hmget"]) - before;
    assert!(
        (1..=started.elapsed().as_secs()).contains(&renewals),
        "{renewals}"
    );
    assert_eq!(cache.entry_count(), 400);
    Ok(())
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn outage_is_read_through_without_caching() -> Result {
    let mut server = Server::start();
    // Far longer than the test waits for a lookup.
    let client = connect(server.url() + "?unavailable_after=10m").await;
    let (cache, loads) = (client.cache("c", 8), AtomicU64::new(0));
    let cache = cache.read_through_after(SECOND);
    let get = async || {
        let load = || std::future::ready(anyhow::Ok(loads.fetch_add(1, SeqCst)));
        *with_timeout("a value", cache.get_with("a", load)).await.unwrap()
    };
    let is_cached = async || get().await == get().await;
    for hangs in [true, false] {
        with_timeout("caching", async { while !is_cached().await {} }).await;
        if hangs {
            server.signal("STOP");
        } else {
            server.kill();
        }
        let notice = async {
            while is_cached().await {
                sleep(10 * MILLI).await;
            }
        };
        with_timeout("the outage", notice).await;
        assert!(!is_cached().await);
        if hangs {
            server.signal("CONT");
        }
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs Redis"]
async fn failed_shard_affects_only_its_own_keys() -> Result {
    let mut cluster = Cluster::start(3, 0).await;
    let client = connect(cluster.url() + "?lease=4s").await;
    client.lock_all(["a", "b", "c"]).is_locked().await?; // waits for every shard
    let cache = client.cache("c", 100);
    let keys: Vec<_> = (0..60).map(|key| key.to_string()).collect();
    for key in &keys {
        cache.get(key, async { anyhow::Ok(1) }).await?;
    }
    assert_eq!(client.inspect("lockwright:volume:*").await?.len(), 3);
    let shard =
        |key: &&String| cluster.ok(0, &format!("CLUSTER KEYSLOT c:{key}")).int() * 3 / 16384;
    let unaffected: Vec<_> = keys.iter().filter(|key| shard(key) != 0).collect();

    cluster.nodes[0].kill();
    let is_cached = |key: &String| cache.get_if_cached(key).is_some();
    eventually("the disconnect", || !keys.iter().all(is_cached)).await;
    // The shard's lease ends meanwhile.
    sleep(4 * SECOND).await;
    for key in unaffected {
        assert_eq!(*cache.get(key, async { anyhow::Ok(2) }).await?, 1);
    }
    Ok(())
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn cache_stores_values_only_once_the_acl_lets_it_be_cleared() -> Result {
    let (server, _logs) = (Server::start(), logs::collect());
    let rules =
        "+@all allchannels ~lockwright:{c:* ~lockwright:{app-* ~lockwright:{lockwright:epoch:*";
    command(&server, &format!("ACL SETUSER app on >secret {rules}"));
    let url = server.url().replace("://", "://app:secret@");
    let cache = Client::connect(url).name("app").await?.cache("c", 10).lease(3 * SECOND);
    let get = async |value| cache.get("a", async { anyhow::Ok(value) }).await.map(|it| *it);
    get(0).await?;
    assert_eq!((get(1).await?, cache.entry_count()), (1, 0));
    let is_warning = |line: &&String| line.contains("the cache stores nothing");
    assert_eq!(logs::thread_lines().iter().filter(is_warning).count(), 1);

    command(&server, "ACL SETUSER app ~lockwright:{lockwright:*");
    assert_eq!((get(2).await?, cache.entry_count()), (2, 1));
    cache.clear_everywhere().await?;
    assert_eq!(get(3).await?, 3);
    Ok(())
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn refused_read_lock_is_read_through() -> Result {
    let (server, _logs) = (Server::start(), logs::collect());
    let cache = connect(server.url()).await.cache("c", 10);
    command(&server, "ACL SETUSER default -@scripting");
    let error = cache.get("a", async { Ok(1) }).await;
    assert!(matches!(error, Err(LockError::Refused(_))), "{error:?}");

    let cache = cache.read_through_after(600 * SECOND);
    for value in 1..4 {
        assert_eq!(*cache.get("a", async { anyhow::Ok(value) }).await?, value);
    }
    let warnings = logs::thread_lines()
        .into_iter()
        .filter(|it| it.contains("lookups read through"));
    assert_eq!(warnings.count(), 1);
    Ok(())
}
