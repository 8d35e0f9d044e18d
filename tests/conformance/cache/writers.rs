//! How long a writer waits for a load, and the lookups behind that writer.

use std::future::pending;

use client_support::caches::{queue_length, try_get};
use client_support::clients::{wait_for_waiters, wait_until_no_locks};
use client_support::harness::Backend;
use lockwright::LockError;
use support::time::{with_timeout, with_timeout_after};
use tokio::sync::oneshot;
use tokio::time::sleep;

use crate::{MILLI, Result, SECOND};

pub async fn parked_lookup_blocks_neither_lookups_nor_writers(backend: &Backend) -> Result {
    let [one, other] = backend.clients().await;
    // The lease shortens the test. Where the backend has no such leases, it is the client's.
    let has_own_leases = one.lock("probe").lease(5 * SECOND).try_lock().await.is_ok();
    let lease = if has_own_leases {
        5 * SECOND
    } else {
        30 * SECOND
    };
    let (mut cache, (report, started)) = (one.cache("c", 8), oneshot::channel());
    if has_own_leases {
        cache = cache.lease(lease);
    }
    let mut parked = Box::pin(cache.get("a", async {
        let _ = report.send(());
        pending::<Result<u32>>().await
    }));
    tokio::select! {
        Ok(()) = started => {}
        result = &mut parked => return result.map(drop),
    }
    assert_eq!(
        with_timeout("the lookup", try_get(&cache, "a", 1)).await?,
        1
    );

    let write = other.rw_lock("c:a").write().lock();
    let _guard = with_timeout_after("the write", lease, write).await?;
    let error = parked.await.expect_err("the load has lost its lock");
    assert!(
        matches!(error.downcast_ref(), Some(LockError::TimedOut { .. })),
        "{error}"
    );
    Ok(())
}

/// The load ends only once its answers have been seen in the queue, where `inspect` hides them.
pub async fn live_load_answers_a_waiting_writer(backend: &Backend) -> Result {
    let [reader, writer] = backend.clients().await;
    let (cache, mut write) = (reader.cache("c", 8), None);
    let load = async {
        write = Some(tokio::spawn(writer.rw_lock("c:a").write().lock()));
        let mut answers = 0;
        while answers < 2 {
            wait_for_waiters(&writer, "c:a", 1).await;
            answers += u32::from(queue_length(&writer, "c:a").await > 1);
            let mut waiters = writer.inspect("c:a").await?.into_iter().flat_map(|it| it.waiters);
            assert!(waiters.all(|waiter| waiter.label.is_none()));
            sleep(250 * MILLI).await;
        }
        anyhow::Ok(1)
    };
    with_timeout("the answers", cache.get("a", load)).await?;
    with_timeout("the write", write.expect("the load has run"))
        .await??
        .unlock()
        .await?;
    drop(cache);
    wait_until_no_locks(&reader).await;
    Ok(())
}
