//! Bounded waits, so that tests wait for events instead of sleeping.
//!
//! These are for a single event. To wait for many steps, use [`super::progress`].

use std::time::Duration;

use tokio::time::{Instant, sleep, timeout};

/// Generous enough that it indicates a hang rather than a busy machine.
pub const TEST_TIMEOUT: Duration = Duration::from_secs(20);

/// Polls until `condition` holds. Panics after [`TEST_TIMEOUT`].
#[track_caller]
pub fn eventually(what: &str, mut condition: impl FnMut() -> bool) -> impl Future<Output = ()> {
    let caller = std::panic::Location::caller();
    async move {
        let deadline = Instant::now() + TEST_TIMEOUT;
        while !condition() {
            assert!(
                Instant::now() < deadline,
                "{caller}: timed out waiting for {what}"
            );
            sleep(Duration::from_millis(5)).await;
        }
    }
}

/// Awaits `future`. Panics after [`TEST_TIMEOUT`].
pub async fn with_timeout<T>(what: &str, future: impl Future<Output = T>) -> T {
    timeout(TEST_TIMEOUT, future)
        .await
        .unwrap_or_else(|_| panic!("timed out waiting for {what}"))
}
