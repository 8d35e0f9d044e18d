//! `Cached`: values that stay in memory until a writer acquires the lock.

use std::cmp::Reverse;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, AtomicU64, Ordering::SeqCst};

use client_support::harness::{Backend, random_duration};
use futures_util::future::{join_all, try_join_all};
use lockwright::{Client, LockError, Owner};
use support::progress::while_rising;
use support::time::with_timeout;
use tokio::time::{sleep, timeout};

use crate::{MILLI, Result, SECOND};

/// Each read must return a value at least as new as the last write completed before it began.
pub async fn value_is_never_stale(backend: &Backend) -> Result {
    let clients: [Client; 3] = backend.clients().await;
    let (stored, written) = (Arc::new(AtomicU32::new(0)), Arc::new(AtomicU32::new(0)));
    let (loads, stop) = (Arc::new(AtomicU64::new(0)), Arc::new(AtomicU32::new(0)));
    let readers = clients.iter().flat_map(|client| {
        let cached = client.rw_lock("a").cached();
        [cached.clone(), cached.clone(), cached]
    });
    let readers = readers.map(|cached| {
        let (stored, written) = (stored.clone(), written.clone());
        let (loads, stop) = (loads.clone(), stop.clone());
        tokio::spawn(async move {
            let mut reads = 0;
            while stop.load(SeqCst) == 0 {
                let last = written.load(SeqCst);
                let load = async {
                    loads.fetch_add(1, SeqCst);
                    let value = stored.load(SeqCst);
                    sleep(random_duration(MILLI)).await;
                    Ok::<_, LockError>(value)
                };
                let value = cached.get(load).await?;
                assert!(*value >= last, "{value} is older than {last}");
                reads += 1;
                sleep(MILLI / 10).await;
            }
            anyhow::Ok(reads)
        })
    });
    let readers: Vec<_> = readers.collect();
    for _ in 0..30 {
        let writer = clients[0].rw_lock("a").write().await?;
        let value = stored.fetch_add(1, SeqCst) + 1;
        sleep(random_duration(MILLI)).await;
        written.store(value, SeqCst);
        writer.unlock().await?;
        sleep(random_duration(40 * MILLI)).await;
    }
    stop.store(1, SeqCst);
    let mut reads: u64 = 0;
    for reader in readers {
        reads += reader.await??;
    }
    println!("{reads} reads, {loads:?} loads, {written:?} writes");
    assert!(
        reads > loads.load(SeqCst),
        "some reads should be cache hits"
    );
    join_all(clients.iter().map(Client::close)).await;
    Ok(())
}

pub async fn changed_misses_no_write(backend: &Backend) -> Result {
    let [one, other] = backend.clients().await;
    let (unfinished, parts) = (AtomicU32::new(20), one.rw_lock("a").cached());
    let workers = (0..20).map(async |_| {
        let part = other.rw_lock("a").write().await?;
        unfinished.fetch_sub(1, SeqCst);
        part.unlock().await?;
        anyhow::Ok(())
    });
    let all_done = async {
        loop {
            let remaining =
                parts.get(async { Ok::<_, LockError>(unfinished.load(SeqCst)) }).await?;
            if *remaining == 0 {
                return anyhow::Ok(());
            }
            parts.changed(&remaining).await;
        }
    };
    let work = async { tokio::try_join!(all_done, try_join_all(workers)) };
    while_rising(|| Reverse(unfinished.load(SeqCst)), work).await?;
    Ok(())
}

/// A caller with an outdated value returns immediately, even if the cache has been reloaded.
pub async fn changed_compares_with_the_given_value(backend: &Backend) -> Result {
    let [one, other] = backend.clients().await;
    let cached = one.rw_lock("a").cached();
    let old = cached.get(async { Ok::<_, LockError>("old") }).await?;
    with_timeout("the lock", other.rw_lock("a").write().lock())
        .await?
        .unlock()
        .await?;
    let new = cached.get(async { Ok::<_, LockError>("new") }).await?;
    with_timeout("the change", cached.changed(&old)).await;
    assert!(timeout(SECOND / 5, cached.changed(&new)).await.is_err());
    let in_scope = Owner::new().scope(cached.get(async { Ok::<_, LockError>("own") })).await?;
    assert_eq!(
        *in_scope, "own",
        "an owner may be writing, so it should bypass the cache"
    );
    // `changed` also waits for an uncached value, so that a loop around it does not spin.
    assert!(Owner::new().scope(timeout(SECOND, cached.changed(&in_scope))).await.is_err());
    Ok(())
}
