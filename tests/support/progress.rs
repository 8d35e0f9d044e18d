//! Waits for workloads. These fail when progress stops, however long the whole workload takes.
//!
//! To wait for a single event, use [`super::time`].

use std::fmt::Debug;
use std::panic::Location;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use futures_util::future::try_join_all;
use tokio::time::{Instant, sleep, timeout};

use super::time::TEST_TIMEOUT;

/// Counts the completed steps of a workload. Clones share the count.
#[derive(Clone, Default)]
pub struct Progress(Arc<AtomicU64>);

impl Progress {
    /// Records a step. Count only steps that bring the end closer, or a livelock never fails.
    pub fn advance(&self) {
        self.0.fetch_add(1, Relaxed);
    }

    /// Awaits `work`. Panics if it completes no step in a period of [`TEST_TIMEOUT`].
    #[track_caller]
    pub fn watch<F: Future>(&self, work: F) -> impl Future<Output = F::Output> + use<F> {
        let steps = self.0.clone();
        while_rising(move || steps.load(Relaxed), work)
    }
}

/// Awaits `work`. Panics if `count` does not rise in a period of [`TEST_TIMEOUT`].
#[track_caller]
pub fn while_rising<N: Ord + Debug, F: Future>(
    mut count: impl FnMut() -> N,
    work: F,
) -> impl Future<Output = F::Output> {
    let caller = Location::caller();
    async move {
        let (mut work, mut before) = (pin!(work), count());
        loop {
            if let Ok(output) = timeout(TEST_TIMEOUT, &mut work).await {
                return output;
            }
            let now = count();
            assert!(now > before, "{caller}: progress stopped at {now:?}");
            before = now;
        }
    }
}

/// Like `try_join_all`. Panics if none of the futures completes in a period of [`TEST_TIMEOUT`].
#[track_caller]
pub fn try_join_steadily<T, E>(
    futures: impl IntoIterator<Item = impl Future<Output = Result<T, E>>>,
) -> impl Future<Output = Result<Vec<T>, E>> {
    let progress = Progress::default();
    let mut steps = Vec::new();
    for future in futures {
        let progress = progress.clone();
        steps.push(async move {
            let output = future.await;
            progress.advance();
            output
        });
    }
    progress.watch(try_join_all(steps))
}

/// Polls until `count` reaches `target`. Panics if it sets no new high for [`TEST_TIMEOUT`]. Wrap a
/// falling count in `Reverse`.
pub async fn count_reaches<N: Ord + Debug>(
    what: &str,
    target: N,
    mut count: impl AsyncFnMut() -> N,
) {
    let (mut best, mut best_at) = (None, Instant::now());
    loop {
        let started = Instant::now();
        let now = super::time::with_timeout(what, count()).await;
        if now >= target {
            return;
        }
        if best.as_ref().is_none_or(|best| now > *best) {
            (best, best_at) = (Some(now), Instant::now());
        } else {
            assert!(
                best_at.elapsed() < TEST_TIMEOUT,
                "progress stopped at {now:?} while waiting for {what}"
            );
        }
        // An expensive query must leave the server time for the workload.
        sleep(started.elapsed().max(Duration::from_millis(1))).await;
    }
}
