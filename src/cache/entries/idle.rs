//! Removes the entries that no lookup uses.
//!
//! One task per cache scans the entries [`SCANS_PER_LIMIT`] times per limit. Each scan adds one to a
//! count in every entry's [`Usage`](super::eviction::Usage), which a hit resets. An entry whose count
//! exceeds that number has been unused for the limit, and for at most one interval more. So an entry
//! needs no timer and no timestamp, and each use pays for at most five visits.
//!
//! An interval starts when the previous scan has ended, so a stall can make an entry late but never
//! early. An expired entry is dropped like an evicted one, so its release waits for the window.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::task::yield_now;
use tokio::time::sleep;

use super::core::{Core, Sweeper, contain_panic};
use super::metrics::Removal;
use super::store::Entry;
use crate::sync::MutexExt;

const SCANS_PER_LIMIT: u8 = 4;

/// Keeps a tiny limit from occupying a thread.
const MIN_INTERVAL: Duration = Duration::from_millis(100);

/// The scan of a cache with more entries lets other tasks run after each shard.
const MAX_UNBROKEN_SCAN: usize = 1000;

/// Empty unless the cache has a limit.
pub struct IdleExpiry<T>(Mutex<Option<Running<T>>>);

struct Running<T> {
    limit: Duration,
    /// [`Core::expire_idle`], for a caller that cannot prove that `T` is `Send`.
    start: fn(&Arc<Core<T>>, Duration),
    _task: Sweeper,
}

impl<T> IdleExpiry<T> {
    pub fn new() -> Self {
        Self(Mutex::new(None))
    }

    /// Gives another cache the same limit.
    pub fn copy_to(&self, other: &Arc<Core<T>>) {
        if let Some(Running { limit, start, .. }) = &*self.0.lock_unpoisoned() {
            start(other, *limit);
        }
    }
}

impl<T: Send + Sync + 'static> Core<T> {
    /// The limit only tightens: scans that were counted at a shorter interval would end a longer one early.
    pub fn expire_idle(self: &Arc<Self>, limit: Duration) {
        let mut running = self.idle_expiry.0.lock_unpoisoned();
        if running.as_ref().is_none_or(|running| limit < running.limit) {
            *running = Some(Running {
                limit,
                start: Self::expire_idle,
                _task: self.spawn_scans(MIN_INTERVAL.max(limit / u32::from(SCANS_PER_LIMIT))),
            });
        }
    }

    fn spawn_scans(self: &Arc<Self>, interval: Duration) -> Sweeper {
        let core = Arc::downgrade(self);
        Sweeper(self.locks.session().tasks.spawn(async move {
            loop {
                sleep(interval).await;
                let Some(core) = core.upgrade() else { return };
                core.scan().await;
            }
        }))
    }

    async fn scan(&self) {
        // An entry that was written must not count as evicted.
        self.sweep();
        let is_large = self.store.len() > MAX_UNBROKEN_SCAN;
        let is_idle = |entry: &Entry<T>| entry.as_ref().record_scan() > SCANS_PER_LIMIT;
        for removed in self.store.remove_by_shard(is_idle) {
            for entry in removed {
                tracing::trace!(cache = &**self.locks.name(), "an idle entry has expired");
                self.metrics.removed(Removal::Evicted);
                contain_panic(|| drop(entry));
            }
            if is_large {
                yield_now().await;
            }
        }
    }
}
