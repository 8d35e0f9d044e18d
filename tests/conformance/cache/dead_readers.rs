//! A process that has cached a key stops, and another one writes that key.

use std::future::ready;
use std::sync::mpsc;
use std::time::Duration;

use client_support::caches::try_get;
use client_support::harness::Backend;
use lockwright::{Cache, Cached, Client};
use support::time::{eventually, with_timeout};
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep};

use crate::{MILLI, Result, SECOND};

/// A process that has cached `c:a`, `c:b` and `single`, and whose tasks no longer run.
struct Frozen {
    cache: Cache<u32>,
    _single: Cached<u32>,
    resume: mpsc::Sender<()>,
    _exit: oneshot::Sender<()>,
}

impl Frozen {
    async fn start(backend: &Backend, lease: Option<Duration>) -> Result<Self> {
        let (url, (report, started)) = (backend.url(), oneshot::channel());
        let ((resume, must_resume), (_exit, must_exit)) = (mpsc::channel(), oneshot::channel());
        std::thread::spawn(move || {
            let mut builder = tokio::runtime::Builder::new_current_thread();
            let runtime = builder.enable_all().build().unwrap();
            let _ = report.send(runtime.block_on(async {
                let client = Client::connect(url).await?;
                let (mut cache, _single) =
                    (client.cache("c", 8), client.rw_lock("single").cached());
                if let Some(lease) = lease {
                    cache = cache.lease(lease);
                }
                fill(&cache, "a").await?;
                fill(&cache, "b").await?;
                _single.get(ready(anyhow::Ok(1))).await?;
                anyhow::Ok(Self {
                    cache,
                    _single,
                    resume,
                    _exit,
                })
            }));
            if must_resume.recv().is_ok() {
                let _ = runtime.block_on(must_exit);
            }
        });
        started.await?
    }
}

/// A load may not be cached if a connection is established at that moment, as with a new cluster client.
async fn fill(cache: &Cache<u32>, key: &str) -> Result {
    with_timeout("the entry", async {
        while cache.get_if_cached(key).is_none() {
            try_get(cache, key, 1).await?;
        }
        Ok(())
    })
    .await
}

pub async fn lookups_go_on_while_a_write_waits_for_a_dead_reader(backend: &Backend) -> Result {
    // Long enough that no lease ends during the test. The other backends have the client's 30 s.
    let probe = backend.client().await;
    let has_own_leases = probe.lock("probe").lease(60 * SECOND).try_lock().await.is_ok();
    // Its timers would advance a paused clock while the other thread starts.
    probe.close().await;
    let _frozen = Frozen::start(backend, has_own_leases.then_some(60 * SECOND)).await?;
    let [writer, reader] = backend.clients().await;
    let (cache, writes) = (reader.cache("c", 8), writer.cache::<u32>("c", 8));
    for (key, lock) in [
        ("a", writes.write("a")),
        ("0", writes.write_all(["0", "b"])),
    ] {
        fill(&cache, key).await?;
        let write = tokio::spawn(lock.lock());
        // The entry is dropped when the writer queues, and cached again once it has stepped aside.
        with_timeout("a reload", async {
            while try_get(&cache, key, 2).await? == 1 {
                sleep(10 * MILLI).await;
            }
            anyhow::Ok(())
        })
        .await?;
        assert!(!write.is_finished());
    }
    Ok(())
}

pub async fn entries_outlast_a_pause_unless_they_are_written(backend: &Backend) -> Result {
    let frozen = Frozen::start(backend, Some(3 * SECOND)).await?;
    let writes = backend.client().await.cache::<u32>("c", 8);
    let (real_start, start) = (std::time::Instant::now(), Instant::now());
    with_timeout("the write", writes.write("a").lock()).await?.unlock().await?;
    assert_eq!(frozen.cache.get_if_cached("a"), None);
    // On a cluster, this key can be under another shard's volume lease, which began later.
    eventually("the lapse", || frozen.cache.get_if_cached("b").is_none()).await;

    // A paused clock has skipped the wait for the lease, which the frozen client measures in real
    // time. On a real server the two clocks agree.
    std::thread::sleep(start.elapsed().saturating_sub(real_start.elapsed()));
    frozen.resume.send(())?;
    // On a thread of its own, because the frozen client does not use this runtime's clock.
    let cache = frozen.cache.clone();
    let lookups = async move {
        anyhow::Ok([
            try_get(&cache, "a", 2).await?,
            try_get(&cache, "b", 2).await?,
        ])
    };
    let values = tokio::task::spawn_blocking(|| lockwright::block_on(lookups)).await??;
    assert_eq!(values, [2, 1]);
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
                fill(&cache, key).await?;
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
