//! The loop that repeats a request after a transient error.

use std::time::Duration;

use tokio::time::{Instant, sleep, sleep_until};

use crate::protocol::{BackendError, Result};

/// The usual pause before a request is retried.
pub const RETRY_DELAY: Duration = Duration::from_millis(50);

/// Repeats an idempotent `call` while it fails with a transient error, for up to `limit`. `pause`
/// returns how long to wait after such an error, or `None` to give up early.
///
/// A server that waits for its holders is up, so the time counts from its last such reply.
pub async fn retry_transient<T, F: Future<Output = Result<T>>>(
    limit: Duration,
    mut pause: impl FnMut(&BackendError) -> Option<Duration>,
    call: impl Fn() -> F,
) -> Result<T> {
    let mut started = Instant::now();
    loop {
        let sent_at = Instant::now();
        match call().await {
            // The backend usually has waited already, until the server was ready.
            Err(error) if error.is_recovering() => {
                sleep_until(sent_at + pause(&error).ok_or(error)?).await;
                started = Instant::now();
            }
            Err(error @ BackendError::Transient(_)) if started.elapsed() < limit => {
                sleep(pause(&error).ok_or(error)?).await;
            }
            result => return result,
        }
    }
}
