//! The load that concurrent callers share, and how long they wait for it.

use std::future::pending;
use std::sync::atomic::{AtomicU32, Ordering::SeqCst};

use client_support::caches::load_of;
use client_support::clients::wait_for_waiters;
use client_support::harness::Backend;
use futures_util::future::try_join_all;
use support::time::with_timeout;
use tokio::time::timeout;

use crate::{MILLI, Result};

/// The waiting writer keeps the value from being cached, but not from being shared.
pub async fn concurrent_callers_share_one_load(backend: &Backend) -> Result {
    let [one, other] = backend.clients().await;
    let (cache, loads) = (one.cache("c", 2), AtomicU32::new(0));
    let callers = (0..20).map(|_| {
        cache.get("a", async {
            // A fair writer does not step aside, however long this takes.
            tokio::spawn(other.rw_lock("c:a").write().fair().lock());
            wait_for_waiters(&other, "c:a", 1).await;
            load_of(loads.fetch_add(1, SeqCst)).await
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
        with_timeout("the load", cache.get("a", load_of(1))),
    );
    assert_eq!(*loaded?, 1);
    assert!(cancelled.is_err() && failed.is_err());
    Ok(())
}
