//! A handle to a cache whose keys have a type.

use std::borrow::Borrow;
use std::collections::HashMap;
use std::fmt::{self, Display};
use std::hash::Hash;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;

use super::error::LoadError;
use super::handle::Cache;
use super::key_text::{KeyText, as_integer};
use crate::error::LockError;
use crate::locks::Lock;
use crate::locks::validate::MAX_NAMES;
use crate::locks::work::{ProveFirst, boxed};

/// A bounded in-memory cache whose keys have the type `K`, and whose values are never older than the
/// last completed write.
///
/// Create it once with [`Client::cache`](crate::Client::cache) and [`Cache::keyed`]; clones share its
/// entries. Read with [`get_with`](Self::get_with), and change the data under a key's
/// [`write`](Self::write) lock.
///
/// A key stands for its [`Display`] text, and has the lock `<name>:<text>`. So typed and untyped
/// handles, in any process, invalidate each other's values. **Distinct keys need distinct texts**,
/// or they share a value, and a key needs the same text in every process. The lock's name is limited
/// to 512 bytes. For a key of several parts, use [`TupleKey`](crate::TupleKey): a separator alone
/// does not keep strings apart, because they can contain it.
///
/// A hit on one key allocates nothing if the text is short, like that of an integer or a UUID.
///
/// A value can be dropped in a task of the cache, without your task-local values.
///
/// # Examples
///
/// ```
/// use std::fmt;
///
/// #[derive(Clone, Copy, PartialEq, Eq, Hash)]
/// struct ItemId {
///     shop: u32,
///     item: u32,
/// }
///
/// impl fmt::Display for ItemId {
///     fn fmt(&self, f: &mut fmt::Formatter) -> fmt::Result {
///         write!(f, "{}/{}", self.shop, self.item) // no number contains the separator
///     }
/// }
///
/// async fn select_prices(ids: Vec<ItemId>) -> anyhow::Result<Vec<(ItemId, u32)>> {
///     Ok(ids.into_iter().map(|id| (id, 80)).collect())
/// }
///
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> anyhow::Result<()> {
/// # let client = lockwright::Client::connect("memory://").await?;
/// # async fn update_price(_: ItemId, _: u32) -> anyhow::Result<()> { Ok(()) }
/// # async fn select_price(_: ItemId) -> anyhow::Result<u32> { Ok(95) }
/// let prices = client.cache::<u32>("prices", 10_000);
/// let prices = prices.keyed::<ItemId>();
/// let boots = ItemId { shop: 1, item: 23 };
/// assert_eq!(*prices.get_many_with([boots], select_prices).await?[&boots], 80);
///
/// prices.write(&boots).call_to_completion(|_| update_price(boots, 95)).await?;
/// assert_eq!(*prices.get_with(&boots, || select_price(boots)).await?, 95);
/// # Ok(())
/// # }
/// ```
pub struct KeyedCache<K, T> {
    cache: Cache<T>,
    /// Chosen once, so that only `keyed` needs `K: 'static`.
    as_integer: fn(&K) -> Option<u64>,
}

impl<K: Display, T> KeyedCache<K, T> {
    /// Returns the value cached for `key`, or acquires the key's read lock and calls `load`.
    ///
    /// Concurrent callers share one load, and its error. The load runs in a task of its own, with only the
    /// [carried](crate::Connect::carry) task-local values. It can outlast its callers, so give it a
    /// timeout. [`Cache::get_with`] has the exact rules.
    ///
    /// # Errors
    ///
    /// Returns [`LoadError::Load`] if the load fails, and [`LoadError::Lock`] if the read lock cannot be
    /// acquired or kept. [`LoadError::is_retryable`] tells whether the latter is temporary.
    #[doc(alias = "try_get_with", alias = "optionally_get_with")]
    pub fn get_with<E, Fut>(
        &self,
        key: &K,
        load: impl FnOnce() -> Fut,
    ) -> impl Future<Output = Result<Arc<T>, LoadError<E>>>
    where
        T: Send + Sync + 'static,
        E: Send + Sync + 'static,
        Fut: Future<Output = Result<T, E>> + Send + 'static,
    {
        let mut key = self.text(key);
        async move { self.cache.get_with(key.as_str(), load).await }
    }

    /// Returns the write lock of `key`. Change the data that the key's load reads within
    /// [`transaction`](Lock::transaction) or [`call_to_completion`](Lock::call_to_completion) on this lock.
    ///
    /// Every cache with this name, in any process, drops the key before the work starts, and lookups
    /// of the key wait until it has ended. Caches release a key only for a writer that waits, so
    /// `try_lock` finds a cached key held.
    ///
    /// `call_to_completion` can return [`LockError::Interrupted`] although the change is committed, so
    /// check the data before repeating it.
    #[doc(alias = "insert")]
    pub fn write(&self, key: &K) -> Lock {
        self.cache.write(self.text(key).as_str())
    }

    /// Returns the values of `keys`, and calls `load` with the batch of those that are missing.
    ///
    /// `load` is usually called once, and again for keys that were being written or are due for a
    /// refresh. A key that it leaves out is absent from the result, and is not cached. The values are
    /// not a snapshot: each is at least as new as the last write before the call.
    ///
    /// The load runs in a task of its own, with only the [carried](crate::Connect::carry) task-local
    /// values. That task also formats the keys of its result. [`Cache::get_many_with`] has the exact
    /// rules.
    ///
    /// # Errors
    ///
    /// Returns the first error of any key, as for [`get_with`](Self::get_with), or
    /// [`LockError::Refused`] if more than 65,536 keys are listed.
    pub fn get_many_with<E, Fut, Found>(
        &self,
        keys: impl IntoIterator<Item = impl Borrow<K>>,
        mut load: impl FnMut(Vec<K>) -> Fut,
    ) -> impl Future<Output = Result<HashMap<K, Arc<T>>, LoadError<E>>>
    where
        K: Clone + Eq + Hash,
        T: Send + Sync + 'static,
        E: Send + Sync + 'static,
        Fut: Future<Output = Result<Found, E>> + Send + 'static,
        Found: IntoIterator<Item = (K, T)>,
    {
        let keys = keys.into_iter().take(MAX_NAMES + 1).map(|key| key.borrow().clone());
        let keys: Vec<(String, K)> = keys.map(|key: K| (key.to_string(), key)).collect();
        let texts: Vec<String> = keys.iter().map(|(text, _)| text.clone()).collect();
        let by_text: HashMap<String, K> = keys.iter().cloned().collect();
        let lookup = self.cache.get_many_with_boxed(texts, move |missing: Vec<String>| {
            let found = boxed(|| load(missing.iter().map(|text| by_text[text].clone()).collect()));
            async move {
                let found = found.await?.into_iter();
                Ok(Vec::from_iter(
                    found.map(|(key, value)| (key.to_string(), value)),
                ))
            }
        });
        let proof = ProveFirst::<Fut>::default();
        async move {
            let _proof = proof;
            let found = lookup.await?;
            let with_value = |(text, key)| Some((key, found.get::<String>(&text)?.clone()));
            Ok(keys.into_iter().filter_map(with_value).collect())
        }
    }

    /// Returns the [write locks](Self::write) of all `keys` as one, for a change that affects several.
    /// Concurrent writers may list their keys in any order.
    ///
    /// Acquiring it fails with [`LockError::Refused`] if `keys` is empty, so skip an empty batch.
    pub fn write_all(&self, keys: impl IntoIterator<Item = impl Borrow<K>>) -> Lock {
        self.cache.write_all(keys.into_iter().map(|key| K::to_string(key.borrow())))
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
    pub fn get<E: From<LockError>>(
        &self,
        key: &K,
        load: impl Future<Output = Result<T, E>>,
    ) -> impl Future<Output = Result<Arc<T>, E>> {
        let mut key = self.text(key);
        async move { self.cache.get(key.as_str(), load).await }
    }

    /// Returns the value cached for `key`, without loading or waiting.
    ///
    /// The value is as fresh as that of any lookup. `None` says nothing about the data: the key may be
    /// loading or being written, or the client may be disconnected or have just reconnected.
    #[doc(alias = "contains_key")]
    pub fn get_if_cached(&self, key: &K) -> Option<Arc<T>> {
        self.cache.get_if_cached(self.text(key).as_str())
    }

    /// Removes `key` from every cache with this name, in every process. Call it after committing a
    /// change that was made without the key's write lock.
    ///
    /// **Prefer to make the change under [`write`](Self::write).** Here, lookups can return the old
    /// value until this call has returned. A crash, a dropped request or an outage after the commit
    /// can leave that value cached until [`max_age`](Self::max_age).
    ///
    /// It waits as a write does, so hold neither a bare guard of the key nor a pool's connection.
    /// Within the work of [`Lock::transaction`], it returns at once instead, and takes effect with the
    /// commit. [`Cache::invalidate_everywhere`] has the exact rules.
    ///
    /// # Errors
    ///
    /// Returns any error of [`Lock::call_to_completion`]. Some caches may then still have the old
    /// value. The call is always safe to repeat.
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped, some caches may keep the old value. In a handler, spawn the change and
    /// this call as one task.
    #[doc(alias = "invalidate", alias = "remove")]
    pub fn invalidate_everywhere(
        &self,
        key: &K,
    ) -> impl Future<Output = Result<(), LockError>> + Send + use<K, T> {
        self.cache.invalidate_everywhere(self.text(key).as_str())
    }

    /// Removes `key` **in this process only**, from this cache and its clones. The result of a running
    /// load is not cached.
    ///
    /// To reach every process, change the data under [`write`](Self::write), or call
    /// [`invalidate_everywhere`](Self::invalidate_everywhere) after the change.
    pub fn invalidate_locally(&self, key: &K) {
        self.cache.invalidate_locally(self.text(key).as_str());
    }

    #[inline]
    fn text(&self, key: &K) -> KeyText {
        (self.as_integer)(key).map_or_else(|| KeyText::new(key), KeyText::integer)
    }
}

impl<K, T> KeyedCache<K, T> {
    pub(super) fn new(cache: Cache<T>) -> Self
    where
        K: 'static,
    {
        Self { cache, as_integer }
    }

    /// Removes every key **in this process only**, from this cache and its clones. The results of
    /// running loads are not cached.
    ///
    /// To reach other processes, use [`clear_everywhere`](Self::clear_everywhere).
    pub fn clear_locally(&self) {
        self.cache.clear_locally();
    }

    /// Clears every cache with this name, in every process. Call it after committing a change that
    /// was made without the keys' write locks, such as a bulk import.
    ///
    /// Once it has returned, no lookup that begins receives a value whose load began before the call.
    /// Like a write, it waits for the [lease](Self::lease) of a process that has crashed.
    ///
    /// # Errors
    ///
    /// Returns any error of [`Lock::lock`], or [`LockError::TimedOut`] after two minutes, or two
    /// leases if that is longer. Some caches may then still have their values, so call it again.
    #[doc(alias = "clear", alias = "invalidate_all")]
    pub async fn clear_everywhere(&self) -> Result<(), LockError> {
        self.cache.clear_everywhere().await
    }

    /// Reloads a value whose load started more than `age` ago. This bounds the effect of a change
    /// that was made without the write lock. The default is five minutes, plus the age of
    /// [`refresh_after`](Self::refresh_after) if that is set. `Duration::MAX` turns the limit off.
    ///
    /// # Examples
    ///
    /// To give each entry its own expiry, look its key up through a handle with that entry's
    /// `max_age`. Here the value states its lifetime:
    ///
    /// ```
    /// use anyhow::Result;
    /// use lockwright::KeyedCache;
    /// use std::{sync::Arc, time::Duration};
    ///
    /// struct Token {
    ///     lifetime: Duration,
    /// }
    ///
    /// async fn get_token<Load: Future<Output = Result<Token>> + Send + 'static>(
    ///     tokens: &KeyedCache<u64, Token>,
    ///     key: &u64,
    ///     load: impl Fn() -> Load,
    /// ) -> Result<Arc<Token>> {
    ///     let latest = tokens.clone().max_age(Duration::MAX).get_with(key, &load).await?;
    ///     Ok(tokens.clone().max_age(latest.lifetime).get_with(key, &load).await?)
    /// }
    /// ```
    ///
    /// * The age counts from the start of the load, so a load should take less than any lifetime.
    /// * An expired value stays in memory until it is reloaded or evicted, and a handle with a greater
    ///   `max_age` still returns it.
    #[must_use]
    #[doc(alias = "time_to_live", alias = "expire_after")]
    pub fn max_age(self, age: Duration) -> Self {
        Self {
            cache: self.cache.max_age(age),
            ..self
        }
    }

    /// Drops a value that no lookup has used for `limit`, and releases its read lock, even if the cache
    /// gets no further call.
    ///
    /// This frees memory, and is not an exact timeout: it can be late by half of `limit` plus a second,
    /// and a lookup until then is a hit. It does not replace [`max_age`](Self::max_age).
    ///
    /// **The limit applies to all clones**, including earlier ones. If several are set, the shortest
    /// applies. [`Cache::max_idle`] has the details.
    #[must_use]
    #[doc(alias = "time_to_idle", alias = "expire_after_access")]
    pub fn max_idle(self, limit: Duration) -> Self
    where
        T: Send + Sync + 'static,
    {
        Self {
            cache: self.cache.max_idle(limit),
            ..self
        }
    }

    /// Makes a hit on a value whose load started at least `age` ago return it at once, and reload it
    /// in the background. The old value is served until that succeeds, or until
    /// [`max_age`](Self::max_age) or a write. The refresh runs in a task, with only the
    /// [carried](crate::Connect::carry) task-local values.
    ///
    /// A write waits for a running refresh, and a load of over a minute needs a longer
    /// [`lease`](Self::lease). [`Cache::refresh_after`] has all the limits.
    #[must_use]
    pub fn refresh_after(self, age: Duration) -> Self {
        Self {
            cache: self.cache.refresh_after(age),
            ..self
        }
    }

    /// Makes a miss bypass the cache instead of waiting for the read lock for more than `limit`: it
    /// runs its load without that lock, and caches nothing.
    ///
    /// This keeps lookups working during an outage of the backend, but the data source then serves
    /// them all. [`Cache::read_through_after`] has the details.
    #[must_use]
    #[doc(alias = "bypass")]
    pub fn read_through_after(self, limit: Duration) -> Self {
        Self {
            cache: self.cache.read_through_after(limit),
            ..self
        }
    }

    /// Limits the total weight of the values, such as their size in bytes, as well as their number.
    /// `weigher` receives the key's text and the value once it is loaded. It runs in the load's task, which
    /// may have only the [carried](crate::Connect::carry) task-local values.
    ///
    /// A value that weighs more than `limit` is returned without being cached. One just under the
    /// limit evicts nearly all others, so have `weigher` refuse large values, as the example of
    /// [`Cache::max_weight`] does.
    ///
    /// **This returns a new, empty cache** with the same name and options, so call it before cloning.
    #[must_use]
    #[doc(alias = "weigher", alias = "max_capacity")]
    pub fn max_weight(
        self,
        limit: u64,
        weigher: impl Fn(&str, &T) -> u32 + Send + Sync + 'static,
    ) -> Self {
        Self {
            cache: self.cache.max_weight(limit, weigher),
            ..self
        }
    }

    /// Sets the lease of the cache's locks, which bounds how long a crashed process blocks a key, and
    /// how long a load may block a writer.
    ///
    /// By default, a crashed reader blocks a key for 6 s, and a crashed writer for 30 s. This sets
    /// both. Keep it under ten minutes, or the cache no longer limits the requests of its misses under
    /// overload.
    ///
    /// Redlock, etcd and ZooKeeper use the client's lease for both, and refuse any other.
    #[must_use]
    pub fn lease(self, length: Duration) -> Self {
        Self {
            cache: self.cache.lease(length),
            ..self
        }
    }

    /// Makes this handle and its later clones accept only values whose load started after `instant`,
    /// which is a [`std::time::Instant`] or tokio's. The latest such instant applies, and other clones
    /// are not affected. [`Cache::loaded_after`] has the details.
    #[must_use]
    #[doc(alias = "invalidate_entries_if")]
    pub fn loaded_after(self, instant: impl Into<Instant>) -> Self {
        Self {
            cache: self.cache.loaded_after(instant),
            ..self
        }
    }

    /// Returns the number of values in memory, including any that have exceeded the maximum age, or
    /// have to be revalidated after an outage.
    pub fn entry_count(&self) -> usize {
        self.cache.entry_count()
    }

    /// Returns the total weight of the values in memory. Without [`max_weight`](Self::max_weight),
    /// each weighs 1.
    pub fn weighted_size(&self) -> u64 {
        self.cache.weighted_size()
    }
}

impl<K, T> Clone for KeyedCache<K, T> {
    fn clone(&self) -> Self {
        Self {
            cache: self.cache.clone(),
            ..*self
        }
    }
}

impl<K, T> fmt::Debug for KeyedCache<K, T> {
    fn fmt(&self, f: &mut fmt::Formatter) -> fmt::Result {
        f.debug_tuple("KeyedCache").field(&self.cache).finish()
    }
}
