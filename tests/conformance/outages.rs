//! How an outage ends the waits of locks without `fail_fast`.

use client_support::clients::wait_for_waiters;
use client_support::harness::{Backend, spawn_waiter};
use client_support::outage::{Outage, assert_unavailable};
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use support::time::{with_timeout, within};
use tokio::time::sleep;

use crate::{MILLI, Result, SECOND};

/// Only the oldest of them sends rechecks, so the others have to learn of the outage from it.
pub async fn fair_waiters_of_one_client_fail_together(backend: &Backend) -> Result {
    const WAITERS: usize = 50;
    let (outage, holder) = (
        Outage::with_limit(backend, 4 * SECOND).await?,
        backend.client().await,
    );
    let _held = holder.fair_lock("a").await?;
    let mut waiters = FuturesUnordered::new();
    for _ in 0..WAITERS {
        waiters.push(spawn_waiter(outage.client.fair_lock("a")));
        sleep(20 * MILLI).await;
    }
    wait_for_waiters(&holder, "a", WAITERS).await;

    outage.start();
    let first = with_timeout("the first failure", waiters.next()).await;
    assert_unavailable(first.unwrap()?);
    for result in within(6 * SECOND, waiters.collect::<Vec<_>>()).await {
        assert_unavailable(result?);
    }
    Ok(())
}
