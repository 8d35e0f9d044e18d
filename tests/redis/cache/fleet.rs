//! What a cache costs the server, and what it keeps through restarts and failovers.

use std::future::ready;
use std::sync::atomic::{AtomicU64, Ordering::SeqCst};

use lockwright::{Cache, Client, LockError};
use support::sentinel::Sentinel;
use support::server::Server;
use support::time::{with_timeout, with_timeout_after};
use tokio::time::sleep;

use crate::harness::{command, connect};
use crate::{MILLI, Result, SECOND};

/// Looks up the keys `0..count`, and returns how many of them were loaded by each query.
async fn page(cache: &Cache<u64>, count: usize) -> Result<Vec<usize>> {
    let mut queries = Vec::new();
    let page = cache.get_many_with((0..count).map(|key| key.to_string()), |keys| {
        queries.push(keys.len());
        ready(anyhow::Ok(keys.into_iter().map(|key| (key, 1))))
    });
    assert_eq!(page.await?.len(), count);
    Ok(queries)
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn cold_page_takes_few_script_calls() -> Result {
    let server = Server::start();
    // A long lease keeps periodic renewals out of the count. A late reply must not split the page
    // either: the cost table covers the default window, in virtual time.
    let reader = connect(server.url() + "?lease=5m&min_cache_window=128").await;
    let (cache, before) = (reader.cache("c", 1000), server.script_calls());
    assert_eq!(page(&cache, 100).await?, [100]);
    let calls = server.script_calls() - before;
    assert!(calls <= 12, "{calls} script calls for the page");
    Ok(())
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn outage_that_outlasts_the_lease_reloads_only_what_was_written() -> Result {
    let server = Server::start();
    let cache = connect(server.url()).await.cache("c", 100).lease(3 * SECOND);
    assert_eq!(page(&cache, 50).await?, [50]);
    server.signal("STOP");
    sleep(4 * SECOND).await;
    assert_eq!(cache.get_if_cached("0"), None);
    server.signal("CONT");
    connect(server.url()).await.rw_lock("c:7").write().await?.unlock().await?;
    let before = server.script_calls();
    assert_eq!(page(&cache, 50).await?, [1]);
    // One key at a time, it would take three for each.
    let calls = server.script_calls() - before;
    assert!(calls < 75, "{calls} script calls");
    assert!(page(&cache, 50).await?.is_empty());
    Ok(())
}

/// Each client has a Sentinel of its own, and the writer's has not yet heard of the failover.
#[tokio::test]
#[ignore = "needs Redis"]
async fn write_on_a_former_primary_is_repeated_on_the_new_one() -> Result {
    let (mut old, new) = (Server::start(), Server::start());
    let monitor = |server: &Server| Sentinel::start(&format!("127.0.0.1 {}", server.port()), "");
    let url = |it: &Sentinel| format!("redis-sentinel://127.0.0.1:{}/main", it.port());
    let (lagging, current) = (monitor(&old), monitor(&new));
    let (writer, reader) = (connect(url(&lagging)).await, connect(url(&current)).await);
    let (cache, row) = (reader.cache("c", 8), AtomicU64::new(1));
    let get = async |key| *cache.get(key, async { anyhow::Ok(row.load(SeqCst)) }).await.unwrap();
    assert_eq!((get("a").await, get("untouched").await), (1, 1));
    let _unrelated = reader.rw_lock("report").read().await?;
    writer.rw_lock("report").write().await?.unlock().await?;
    let write = async |_| anyhow::Ok(row.swap(2, SeqCst));
    writer.cache::<u64>("c", 1).write("a").call(write).await?;
    assert_eq!(get("a").await, 1);

    let (mut admin, port) = (lagging.connection(), new.port().to_string());
    admin.ok(&["SENTINEL", "REMOVE", "main"]);
    admin.ok(&["SENTINEL", "MONITOR", "main", "127.0.0.1", &port, "2"]);
    old.kill();
    with_timeout("the new value", async {
        while get("a").await == 1 {
            sleep(10 * MILLI).await;
        }
    })
    .await;
    assert_eq!(get("untouched").await, 1);
    // The application's own reader does not keep the repeated write in the queue.
    let _guard = with_timeout("a second reader", writer.rw_lock("report").read().lock()).await?;
    Ok(())
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn acl_for_the_keys_alone_allows_only_loads() -> Result {
    let server = Server::start();
    let keys = "~lockwright:{c:* ~lockwright:{app-* ~lockwright:{lockwright:epoch:*";
    command(
        &server,
        &format!("ACL SETUSER app on >secret +@all allchannels {keys}"),
    );
    let url = server.url().replace("://", "://app:secret@");
    let cache = Client::connect(url).name("app").await?.cache("c", 10);
    assert_eq!(page(&cache, 5).await?, [5]);
    assert_eq!(page(&cache, 5).await?, [5]);
    assert!(matches!(
        cache.clear_everywhere().await,
        Err(LockError::Refused(_))
    ));
    Ok(())
}

/// Without the eviction, the write would wait for minutes, until the reader renews its entry.
#[tokio::test]
#[ignore = "needs Redis"]
async fn writer_evicts_a_crashed_one_whose_message_the_reader_has_missed() -> Result {
    let server = Server::start();
    let (reader, writer) = (connect(server.url()).await, connect(server.url()).await);
    let cache = reader.cache("c", 8).lease(120 * SECOND);
    assert_eq!(page(&cache, 1).await?, [1]);
    let crashed = "crashed:1 1000000000 1000000000 30000 ";
    server.connection().ok(&["RPUSH", "lockwright:{c:0}:queue", crashed]);
    let write = writer.cache::<u64>("c", 8).write("0").lock();
    with_timeout_after("the write", 9 * SECOND, write).await?.unlock().await?;
    assert_eq!(page(&cache, 1).await?, [1]);
    Ok(())
}
