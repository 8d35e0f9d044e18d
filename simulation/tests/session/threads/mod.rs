//! Races between two threads, in the library's own code.
//!
//! Each test sets a client up, runs two short operations under every order that the [`scheduler`]
//! allows, and checks the result. The operations use tokio's timers, locks and thread-locals, which loom
//! and shuttle cannot run. So a call into tokio counts as one step, and memory is sequentially
//! consistent: these tests would not find an `Ordering` that is too weak.

mod flights;
mod handoff;
mod hits;
mod reconnect;
pub mod scheduler;
mod tickets;

use std::pin::Pin;
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::{BoxFuture, MaybeDone, maybe_done};
use tokio::time::timeout;

use self::scheduler::Race;
use crate::SECOND;

/// Enough for a few round trips, and shorter than any timer that could hide a lost wakeup.
const MOMENT: Duration = Duration::from_millis(15);

/// The first key of a fleet's cache.
const KEY: &str = "00000";

/// A future that a thread can poll without driving the runtime.
struct Task<'a, T>(MaybeDone<BoxFuture<'a, T>>);

impl<'a, T> Task<'a, T> {
    fn new(future: impl Future<Output = T> + Send + 'a) -> Self {
        Self(maybe_done(future.boxed()))
    }

    fn poll(&mut self) {
        (&mut self.0).now_or_never();
    }

    /// Runs the task, which must still be waiting afterwards.
    fn run_for(&mut self, race: &Race, length: Duration) {
        assert!(race.block_on(timeout(length, &mut self.0)).is_err());
    }

    fn finish(self, race: &Race) -> T {
        self.finish_within(race, 5 * SECOND)
    }

    fn finish_within(mut self, race: &Race, limit: Duration) -> T {
        race.block_on(timeout(limit, &mut self.0)).expect("the task is still waiting");
        Pin::new(&mut self.0).take_output().unwrap()
    }
}
