//! The lease after a handoff, observed in paused time.

use client_support::harness::{Backend, spawn_waiter};
use tokio::time::sleep;

use crate::{MILLI, Result, SECOND};

#[tokio::test(start_paused = true)]
async fn full_lease_is_confirmed_after_ten_milliseconds() -> Result {
    let [one, other] = Backend::memory().clients().await;
    let first = one.lock("a").await?;
    let next = spawn_waiter(other.lock("a"));
    sleep(1300 * MILLI).await;
    first.unlock().await?;
    let guard = next.await??;
    sleep(8 * MILLI).await;
    assert!(
        guard.remaining() < 5 * SECOND,
        "a short hold sends no renewal"
    );
    sleep(4 * MILLI).await;
    assert!(guard.remaining() > 29 * SECOND);
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn waiters_start_with_half_of_the_handoff_lease() -> Result {
    let [one, other] = Backend::memory().clients().await;
    let first = one.fair_lock("a").await?;
    let waiters: Vec<_> = (0..100).map(|_| spawn_waiter(other.fair_lock("a"))).collect();
    sleep(2 * SECOND).await;
    first.unlock().await?;
    for waiter in waiters {
        let guard = waiter.await??;
        assert!(guard.remaining() >= 2500 * MILLI, "{guard:?}");
        guard.run(sleep(30 * MILLI)).await?;
    }
    Ok(())
}
