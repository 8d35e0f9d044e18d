//! Lease renewal, lost locks and `max_hold`.

use client_support::harness::Backend;

use crate::{MILLI, Result};

#[tokio::test(start_paused = true)]
async fn max_hold_releases_at_its_deadline() -> Result {
    let lock = Backend::memory().client().await.lock("a").max_hold(1100 * MILLI);
    let started = tokio::time::Instant::now();
    let _stuck = (lock.lock().await?, lock.lock().await?, lock.lock().await?);
    assert_eq!(started.elapsed(), 2200 * MILLI);
    Ok(())
}
