//! `Client::cache`, and the load that concurrent callers share.

use std::future::pending;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering::SeqCst};

use futures_util::future::try_join_all;
use lockwright::{Client, LockError, Owner};
use tokio::sync::oneshot;
use tokio::time::{sleep, timeout};

use crate::clients::{wait_for_waiters, wait_until_no_locks};
use crate::harness::Backend;
use crate::support::time::with_timeout;
use crate::{MILLI, Result, SECOND};

async fn load(value: u32) -> Result<u32> {
    Ok(value)
}

pub async fn write_invalidates_one_key(backend: &Backend) -> Result {
    let caches = backend.clients::<2>().await.map(|client| client.cache("c", 8));
    for version in 0..5 {
        for cache in &caches {
            assert_eq!(*cache.get("written", load(version)).await?, version);
            assert_eq!(*cache.get("untouched", load(version)).await?, 0);
        }
        // What the writer reads halfway through its update must not be cached.
        let write = caches[0].write("written").with(|_| caches[0].get("written", load(99)));
        assert_eq!(*with_timeout("the write", write).await??, 99);
    }
    Ok(())
}

pub async fn eviction_releases_the_read_lock(backend: &Backend) -> Result {
    let client = backend.client().await;
    let cache = client.cache("c", 2);
    for key in ["a", "b", "a", "c"] {
        cache.get(key, load(1)).await?;
    }
    with_timeout("the eviction", async {
        while !client.inspect("c:b").await.unwrap().is_empty() {
            sleep(MILLI).await;
        }
    })
    .await;
    assert_eq!(*cache.get("a", load(2)).await?, 1);
    assert_eq!(*cache.get("b", load(2)).await?, 2);
    drop(cache);
    let error = client.cache("c", 0).get("a", load(1)).await.unwrap_err();
    assert!(matches!(error.downcast()?, LockError::Refused(_)));
    wait_until_no_locks(&client).await;
    Ok(())
}

/// The waiting writer keeps the value from being cached, but not from being shared.
pub async fn concurrent_callers_share_one_load(backend: &Backend) -> Result {
    let [one, other] = backend.clients().await;
    let (cache, loads) = (one.cache("c", 2), AtomicU32::new(0));
    let callers = (0..20).map(|_| {
        cache.get("a", async {
            // A fair writer does not step aside, however long this takes.
            tokio::spawn(other.rw_lock("c:a").write().fair().lock());
            wait_for_waiters(&other, "c:a", 1).await;
            load(loads.fetch_add(1, SeqCst)).await
        })
    });
    with_timeout("the lookups", try_join_all(callers)).await?;
    assert_eq!(loads.load(SeqCst), 1);
    Ok(())
}

pub async fn next_caller_replaces_a_failed_load(backend: &Backend) -> Result {
    let cache = backend.client().await.cache("c", 2);
    let (cancelled, failed, loaded) = tokio::join!(
        biased;
        timeout(50 * MILLI, cache.get("a", pending::<Result<u32>>())),
        cache.get("a", async { anyhow::bail!("the database is down") }),
        with_timeout("the load", cache.get("a", load(1))),
    );
    assert_eq!(*loaded?, 1);
    assert!(cancelled.is_err() && failed.is_err());
    Ok(())
}

pub async fn idle_cache_gives_way_to_an_upgrade(backend: &Backend) -> Result {
    let [one, other] = backend.clients().await;
    let (cached, owner) = (other.rw_lock("a").cached(), Owner::new());
    cached.get(load(1)).await?;
    let _read = owner.scope(one.rw_lock("a").read()).await?;
    owner.scope(one.rw_lock("a").write()).await?.unlock().await?;
    assert_eq!(*cached.get(load(2)).await?, 2);
    Ok(())
}

/// The entries' own leases last ten minutes, far longer than the test waits.
pub async fn crashed_reader_blocks_writers_for_one_lease(backend: &Backend) -> Result {
    let url = backend.url();
    let ((filled, has_filled), (_exit, must_exit)) = (oneshot::channel(), oneshot::channel::<()>());
    std::thread::spawn(move || {
        let mut builder = tokio::runtime::Builder::new_current_thread();
        let runtime = builder.enable_all().build().unwrap();
        let cache = runtime.block_on(async {
            let cache = Client::connect(url).await?.cache("c", 8).lease(3 * SECOND);
            for key in ["a", "b", "c", "d", "*"] {
                cache.get(key, load(1)).await?;
            }
            anyhow::Ok(cache)
        });
        // Nothing runs the client's tasks from here on.
        let _ = filled.send(cache);
        let _ = must_exit.blocking_recv();
    });
    let _frozen = has_filled.await??;

    let writer = backend.client().await;
    let cache = writer.cache::<u32>("c", 8);
    let left = writer.inspect("c:a").await?[0].holders[0].left;
    assert!(left > Some(300 * SECOND), "{left:?}");
    for lock in [
        cache.write("*"),
        writer.lock("c:a"),
        cache.write_all(["b", "c"]),
    ] {
        with_timeout("the lock", lock.lock()).await?.unlock().await?;
    }
    // A writer that never waits still clears the way for its retry.
    with_timeout("a successful retry", async {
        while cache.write("d").try_lock().await?.is_none() {
            sleep(100 * MILLI).await;
        }
        anyhow::Ok(())
    })
    .await
}

/// The writer checks the volume lease many times while it waits for the load.
pub async fn live_reader_keeps_its_entries_beyond_one_lease(backend: &Backend) -> Result {
    let [reader, writer] = backend.clients().await;
    let cache = reader.cache("c", 8).lease(4 * SECOND);
    cache.get("idle", load(1)).await?;
    let slow_load = async {
        let write = tokio::spawn(writer.rw_lock("c:busy").write().lock());
        sleep(5 * SECOND).await;
        assert!(!write.is_finished());
        anyhow::Ok(1)
    };
    cache.get("busy", slow_load).await?;
    assert_eq!(*cache.get("idle", load(2)).await?, 1);
    Ok(())
}

pub async fn cancelled_write_leaves_no_stale_value(backend: &Backend) -> Result {
    let [reader, writer] = backend.clients().await;
    let (cache, row) = (reader.cache("c", 8), Arc::new(AtomicU32::new(1)));
    let select = || load(row.load(SeqCst));
    cache.get("a", load(1)).await?;

    let ((started, has_started), (commit, may_commit)) = (oneshot::channel(), oneshot::channel());
    let updated = row.clone();
    let write = writer.cache::<u32>("c", 8).write_all(["b", "a", "b"]);
    tokio::select! {
        _ = has_started => {}
        result = write.call_to_completion(|_| async move {
            started.send(()).unwrap();
            may_commit.await?;
            anyhow::Ok(updated.swap(2, SeqCst))
        }) => panic!("{result:?}"),
    }
    let (value, committed) = tokio::join!(cache.get_with("a", select), async {
        wait_for_waiters(&writer, "c:a", 1).await;
        anyhow::Ok(commit.send(()).is_ok())
    });
    assert!(committed?, "the write was cancelled");
    assert_eq!(*value?, 2);
    Ok(())
}
