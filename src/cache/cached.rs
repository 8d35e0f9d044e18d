//! An in-memory value that is kept coherent by a read lock.

use std::fmt;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, sleep, timeout};

use super::entries::core::{Core, Locks};
use super::entries::options::Options;
use super::error::LoadError;
use crate::engine::{CallStack, LockEntry};
use crate::error::LockError;
use crate::locks::{Lock, RwLock};
use crate::protocol::Kind;
use crate::protocol::timing::RECHECK_INTERVAL;
use crate::runtime::with_timers;

/// An in-memory value that is never older than the last completed write. Clones share the value.
///
/// The cache holds the read lock until a writer waits for it. A writer therefore needs one more
/// round trip, and must wait, because `try_lock` finds the lock held. Write with
/// [`call_to_completion`](Lock::call_to_completion).
///
/// Await [`Client::close`](crate::Client::close) before exiting, or the next writer may wait as after
/// a crash.
///
/// The value can be dropped in a task of the cache, without your task-local values.
///
/// # Examples
///
/// ```
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # let client = lockwright::Client::connect("memory://").await?;
/// # async fn update_price() -> Result<(), lockwright::LockError> { Ok(()) }
/// async fn load_price() -> Result<u32, lockwright::LockError> {
///     Ok(80) // query the database
/// }
///
/// let price = client.rw_lock("price").cached();
/// assert_eq!(*price.get_with(load_price).await?, 80); // miss
/// assert_eq!(*price.get_with(load_price).await?, 80); // hit
/// price.write().call_to_completion(|_| update_price()).await?; // in any process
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

impl RwLock {
    /// Returns an in-memory value that is invalidated whenever a client requests the write lock.
    pub fn cached<T>(&self) -> Cached<T> {
        Cached::new(self.entry.clone())
    }
}

impl<T> Cached<T> {
    pub(crate) fn new(entry: Arc<LockEntry>) -> Self {
        Self {
            core: Core::new(Locks::Single(entry), Arc::default(), 1, None),
            options: Options::default(),
        }
    }

    /// Returns the cached value, or acquires the read lock and calls `load`.
    ///
    /// Concurrent callers share one load, and its error. The load runs in a task of its own, with only the
    /// [carried](crate::Connect::carry) task-local values. It can outlast its callers, so give it a timeout.
    /// [`Cache::get_with`](crate::Cache::get_with) has the exact rules.
    ///
    /// # Errors
    ///
    /// Returns [`LoadError::Load`] if the load fails, and [`LoadError::Lock`] if the read lock cannot be
    /// acquired or kept. [`LoadError::is_retryable`] tells whether the latter is temporary.
    #[doc(alias = "try_get_with")]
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

    /// Returns the write lock. Change the data that the load reads within
    /// [`transaction`](Lock::transaction) or [`call_to_completion`](Lock::call_to_completion) on this lock.
    ///
    /// Every process drops the value before the work starts, and lookups wait until it has ended. This
    /// is [`RwLock::write`](crate::RwLock::write) with this handle's [`lease`](Self::lease).
    ///
    /// `call_to_completion` can return [`LockError::Interrupted`] although the change is committed, so
    /// check the data before repeating it.
    #[doc(alias = "invalidate")]
    pub fn write(&self) -> Lock {
        self.options.apply(Lock::new(Kind::Write, [self.core.locks.entry(KEY)]))
    }

    /// Like [`get_with`](Self::get_with), for a load that borrows or is not `Send`. It starts no
    /// [refresh](Self::refresh_after), and its error is not shared with other callers.
    ///
    /// **`load` must not read before it is polled**, as `spawn_blocking(query)` would: that value
    /// predates the lock.
    ///
    /// # Errors
    ///
    /// Returns the error of `load`, or a [`LockError`] converted to `E` if the read lock cannot be
    /// acquired or kept.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future drops `load` and releases the read lock.
    pub async fn get<E: From<LockError>>(
        &self,
        load: impl Future<Output = Result<T, E>>,
    ) -> Result<Arc<T>, E> {
        if let Some(value) = self.core.get_hit(&self.options, KEY) {
            return Ok(value);
        }
        self.core.get_miss(&self.options, KEY, Box::pin(load)).await
    }

    /// Waits until the value may have changed since `seen` was loaded.
    ///
    /// No write is missed, but wakeups can be spurious: call this in a loop with [`get`](Self::get)
    /// to build a latch, a barrier or a condition variable. Where `get` caches nothing, it
    /// completes after a short pause.
    ///
    /// # Examples
    ///
    /// Keep the state in your database, and change it only under the write lock. This is a
    /// countdown latch:
    ///
    /// ```
    /// use anyhow::Result;
    /// use lockwright::RwLock;
    ///
    /// async fn count_down(
    ///     latch: &RwLock,
    ///     decrement: impl Future<Output = Result<()>> + Send + 'static,
    /// ) -> Result<()> {
    ///     latch.write().call_to_completion(|_| decrement).await
    /// }
    ///
    /// async fn wait_for_zero(latch: &RwLock, load: impl AsyncFn() -> Result<u32>) -> Result<()> {
    ///     let counter = latch.cached();
    ///     loop {
    ///         let remaining = counter.get(load()).await?;
    ///         if *remaining == 0 {
    ///             return Ok(());
    ///         }
    ///         counter.changed(&remaining).await;
    ///     }
    /// }
    /// ```
    ///
    /// `count_down` can fail after its change is committed. If you retry it, record which
    /// participant has finished instead of subtracting one. Give `wait_for_zero` a timeout, because
    /// a participant may never finish.
    ///
    /// A barrier counts up instead. If a waiter consumes what it waited for, it must check the
    /// condition again under the write lock.
    #[doc(alias = "CountDownLatch")]
    #[doc(alias = "Condition")]
    pub async fn changed(&self, seen: &Arc<T>) {
        let read = self.read();
        // Without a pause, a loop that reads through would spin.
        let is_bypassed = read.may_reenter()
            || CallStack::is_in_transaction()
            || (self.options.read_through_after.is_some()
                && !read.session().backend.accepts_requests_for(self.core.locks.name()));
        if is_bypassed {
            return with_timers(pin!(async { sleep(RECHECK_INTERVAL).await })).await;
        }
        let current = self.core.store.find(KEY, |entry| {
            Arc::ptr_eq(&entry.value, seen)
                .then(|| (entry.read.ticket.clone(), self.options.time_left(entry)))
        });
        if let Some((ticket, time_left)) = current {
            let invalidated = async { timeout(time_left, ticket.invalidated()).await };
            let _ = with_timers(pin!(invalidated)).await;
        }
    }

    /// Removes the value **in this process only**, from this cache and its clones. The result of a
    /// running load is not cached.
    ///
    /// To reach every process, change the data under [`write`](Self::write).
    pub fn invalidate_locally(&self) {
        self.core.invalidate(KEY);
    }

    /// Reloads a value whose load started more than `age` ago. This bounds the effect of a change
    /// that was made without the write lock. The default is five minutes, plus the age of
    /// [`refresh_after`](Self::refresh_after) if that is set. `Duration::MAX` turns the limit off.
    #[must_use]
    #[doc(alias = "time_to_live")]
    pub fn max_age(mut self, age: Duration) -> Self {
        self.options.max_age = Some(age);
        self
    }

    /// Makes a hit on a value whose load started at least `age` ago return it at once, and reload it
    /// in the background. The old value is served until that succeeds, or until
    /// [`max_age`](Self::max_age) or a write. The refresh runs in a task, with only the
    /// [carried](crate::Connect::carry) task-local values.
    ///
    /// A write waits for a running refresh, and a load of over a minute needs a longer
    /// [`lease`](Self::lease). [`Cache::refresh_after`](crate::Cache::refresh_after) has all the limits.
    #[must_use]
    pub fn refresh_after(mut self, age: Duration) -> Self {
        self.options.refresh_after = Some(age);
        self
    }

    /// Makes a miss bypass the cache instead of waiting for the read lock for more than `limit`: it
    /// runs its load without that lock, and caches nothing.
    ///
    /// This keeps lookups working during an outage of the backend, but the data source then serves
    /// them all. [`Cache::read_through_after`](crate::Cache::read_through_after) has the details.
    #[must_use]
    #[doc(alias = "bypass")]
    pub fn read_through_after(mut self, limit: Duration) -> Self {
        self.options.read_through_after = Some(limit);
        self
    }

    /// Sets the lease of the read lock and of [`write`](Self::write), which bounds how long a crashed
    /// process blocks the others. The defaults are those of [`Cache::lease`](crate::Cache::lease).
    ///
    /// With a lease of its own, this value no longer limits the requests of its misses under overload.
    #[must_use]
    pub fn lease(mut self, length: Duration) -> Self {
        self.options.lease = Some(length);
        self
    }

    /// Makes this handle and its later clones accept only values whose load started after `instant`,
    /// which is a [`std::time::Instant`] or tokio's. The latest such instant applies, and other clones
    /// are not affected. [`Cache::loaded_after`](crate::Cache::loaded_after) has the details.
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
