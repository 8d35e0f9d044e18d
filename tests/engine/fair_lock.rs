//! Fair locks of every kind: FIFO order and queue positions.

use client_support::clients::wait_for_waiters;
use client_support::harness::Backend;
use support::time::with_timeout;
use tokio::time::Instant;

use crate::{MILLI, Result};

/// The bounds are in virtual time. Waiters that only rechecked periodically would need 3 s.
#[tokio::test(start_paused = true)]
async fn crashed_waiters_delay_the_queue_by_two_seconds_in_total() -> Result {
    let backend = Backend::memory();
    let (live, crashed) = (backend.client().await, backend.clients::<10>().await);
    let (guard, mut survivors) = (live.fair_lock("a").await?, Vec::new());
    for (n, client) in crashed.iter().enumerate() {
        tokio::spawn(client.fair_lock("a").lock());
        wait_for_waiters(&live, "a", 2 * n + 1).await;
        survivors.push(tokio::spawn(live.fair_lock("a").with(async |_| ())));
        wait_for_waiters(&live, "a", 2 * n + 2).await;
    }
    for client in &crashed {
        client.faults()?.start_outage();
    }
    let released_at = Instant::now();
    guard.unlock().await?;
    for survivor in survivors {
        with_timeout("the waiter", survivor).await??;
    }
    let delay = released_at.elapsed();
    assert!((2000 * MILLI..2100 * MILLI).contains(&delay), "{delay:?}");
    Ok(())
}
