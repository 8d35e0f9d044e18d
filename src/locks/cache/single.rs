//! An in-memory value that is kept coherent by a read lock.

use std::fmt;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, sleep, timeout};

use super::core::{Core, Locks, Options};
use super::error::LoadError;
use crate::engine::LockEntry;
use crate::error::LockError;
use crate::locks::lock::Lock;
use crate::protocol::Kind;
use crate::protocol::timing::RECHECK_INTERVAL;
use crate::runtime::with_timers;

/// An in-memory value that is never older than the last completed write. Clones share the value.
///
/// The cache holds the read lock until a writer waits for it. A writer therefore needs one more
/// round trip, and must use `lock` or `try_lock_for`, because `try_lock` finds the lock held. Await
/// [`Client::close`](crate::Client::close) before exiting, or the next writer may wait as after a crash.
///
/// # Examples
///
/// ```
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # let client = lockwright::Client::connect("memory://").await?;
/// async fn load_price() -> Result<u32, lockwright::LockError> {
///     Ok(80) // query the database
/// }
///
/// let price = client.rw_lock("price").cached();
/// assert_eq!(*price.get_with(load_price).await?, 80); // miss
/// assert_eq!(*price.get_with(load_price).await?, 80); // hit
/// client.rw_lock("price").write().await?.unlock().await?; // in any process
/// assert_eq!(*price.get_with(load_price).await?, 80); // miss
/// # Ok(())
/// # }
/// ```
pub struct Cached<T> {
    core: Arc<Core<T>>,
    options: Options,
}

/// The key of the only value.
const KEY: &str = "";

impl<T> Cached<T> {
    pub(crate) fn new(entry: Arc<LockEntry>) -> Self {
        Self {
            core: Core::new(Locks::Single(entry), Arc::default(), 1, None),
            options: Options::default(),
        }
    }

    /// Returns the cached value, or acquires the read lock and calls `load`.
    ///
    /// # Errors
    ///
    /// See [`Cache::get_with`](crate::Cache::get_with), which also describes how loads are shared.
    pub fn get_with<E, Fut>(
        &self,
        load: impl FnOnce() -> Fut,
    ) -> impl Future<Output = Result<Arc<T>, LoadError<E>>>
    where
        T: Send + Sync + 'static,
        E: Send + Sync + 'static,
        Fut: Future<Output = Result<T, E>> + Send + 'static,
    {
        self.core.get_with(&self.options, KEY, load)
    }

    /// Like [`get_with`](Self::get_with), for a load that borrows or is not `Send`. **`load` must
    /// not read before it is polled.**
    ///
    /// # Errors
    ///
    /// See [`Cache::get`](crate::Cache::get).
    ///
    /// # Cancel safety
    ///
    /// Dropping the future drops `load` and releases the read lock.
    pub async fn get<E: From<LockError>>(
        &self,
        load: impl Future<Output = Result<T, E>>,
    ) -> Result<Arc<T>, E> {
        self.core.get(&self.options, KEY, load).await
    }

    /// Waits until the value may have changed since `seen` was loaded.
    ///
    /// No write is missed, but wakeups can be spurious: call this in a loop with [`get`](Self::get)
    /// to build a latch, a barrier or a condition variable. Where `get` caches nothing, it
    /// completes after a short pause.
    #[doc(alias = "CountDownLatch")]
    #[doc(alias = "Condition")]
    pub async fn changed(&self, seen: &Arc<T>) {
        let read = self.read();
        // Without a pause, a loop that reads through would spin.
        let is_bypassed = read.may_reenter()
            || (self.options.read_through_after.is_some()
                && !read.session().backend.is_connected_for(self.core.locks.name()));
        if is_bypassed {
            return with_timers(pin!(async { sleep(RECHECK_INTERVAL).await })).await;
        }
        let current = self.core.store.find(KEY, |entry| {
            Arc::ptr_eq(&entry.value, seen)
                .then(|| (entry.read.ticket.clone(), self.options.time_left(entry)))
        });
        if let Some((ticket, time_left)) = current {
            let invalidated = async { timeout(time_left, ticket.standing_lost()).await };
            let _ = with_timers(pin!(invalidated)).await;
        }
    }

    /// Removes the value from this cache and its clones. The result of a running load is not cached.
    pub fn invalidate(&self) {
        self.core.invalidate(KEY);
    }

    /// See [`Cache::max_age`](crate::Cache::max_age).
    #[must_use]
    pub fn max_age(mut self, age: Duration) -> Self {
        self.options.max_age = Some(age);
        self
    }

    /// See [`Cache::refresh_after`](crate::Cache::refresh_after).
    #[must_use]
    pub fn refresh_after(mut self, age: Duration) -> Self {
        self.options.refresh_after = Some(age);
        self
    }

    /// See [`Cache::read_through_after`](crate::Cache::read_through_after).
    #[must_use]
    pub fn read_through_after(mut self, limit: Duration) -> Self {
        self.options.read_through_after = Some(limit);
        self
    }

    /// Sets the lease of the read lock, which bounds how long a crashed reader blocks writers. The
    /// default is that of [`Cache::lease`](crate::Cache::lease).
    #[must_use]
    pub fn lease(mut self, length: Duration) -> Self {
        self.options.lease = Some(length);
        self
    }

    /// See [`Cache::loaded_after`](crate::Cache::loaded_after).
    #[must_use]
    pub fn loaded_after(mut self, instant: impl Into<Instant>) -> Self {
        self.options.require_load_after(instant.into(), self.core.locks.session());
        self
    }

    fn read(&self) -> Lock {
        Lock::new(Kind::Read, [self.core.locks.entry(KEY)])
    }
}

impl<T> Clone for Cached<T> {
    fn clone(&self) -> Self {
        Self {
            core: self.core.clone(),
            options: self.options,
        }
    }
}

impl<T> fmt::Debug for Cached<T> {
    fn fmt(&self, f: &mut fmt::Formatter) -> fmt::Result {
        f.debug_tuple("Cached").field(&self.read()).finish()
    }
}
