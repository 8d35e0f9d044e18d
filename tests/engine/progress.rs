//! The waits that the suite relies on must accept slow workloads and reject stalled ones.

use std::cell::Cell;
use std::future::pending;

use client_support::virtual_time::in_virtual_time;
use support::progress::{count_reaches, try_join_steadily};
use support::time::TEST_TIMEOUT;
use tokio::time::sleep;

use crate::Result;

async fn slow_step(position: u32) -> Result<u32> {
    sleep(TEST_TIMEOUT / 2 * position).await;
    Ok(position)
}

#[tokio::test(start_paused = true)]
async fn slow_workload_passes() -> Result {
    assert_eq!(try_join_steadily((0..100).map(slow_step)).await?.len(), 100);
    let count = Cell::new(0);
    count_reaches("100 steps", 100, async || {
        slow_step(1).await.expect("a step");
        count.replace(count.get() + 1)
    })
    .await;
    assert_eq!(count.get(), 101);
    Ok(())
}

#[tokio::test(start_paused = true)]
#[should_panic = "progress stopped at 9"]
async fn stalled_workload_fails() {
    let steps = (0..10).map(async |position| match position {
        5 => pending().await,
        _ => slow_step(position).await,
    });
    drop(try_join_steadily(steps).await);
}

#[test]
#[should_panic = "progress stopped"]
fn oscillating_count_fails() {
    in_virtual_time(async {
        let count = Cell::new(0);
        count_reaches("two", 2, async || count.replace(1 - count.get())).await;
    })
}
