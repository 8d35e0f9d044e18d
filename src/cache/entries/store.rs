//! A bounded set of entries. A lookup takes one shard's read lock, and no lock that all keys share.
//!
//! Methods return the entries that they remove: dropping one sends a release and runs the value's
//! destructor, which must happen outside every lock.

use std::borrow::Borrow;
use std::collections::HashSet;
use std::hash::{BuildHasher, DefaultHasher, Hash, Hasher, RandomState};
use std::sync::{Arc, Mutex, RwLock, RwLockWriteGuard};
use std::time::Duration;

use tokio::time::Instant;

use super::eviction::{Displaced, Queues, Usage};
use super::refreshes::Backoff;
use crate::engine::{CachedRead, Generation};
use crate::protocol::signal::stable_hash;
use crate::sync::{MutexExt, RwLockExt};

const MAX_SHARDS: usize = 64;

/// For how long a change that has missed the write lock can stay invisible, unless `max_age` is set.
pub const DEFAULT_MAX_AGE: Duration = Duration::from_secs(300);

pub struct Entry<T> {
    pub value: Arc<T>,
    pub read: CachedRead,
    pub generation: Generation,
    /// When the load started.
    pub loaded_at: Instant,
    /// When the value reaches [`DEFAULT_MAX_AGE`]. Comparing two times costs a hit less than computing an age.
    pub young_until: Instant,
    pub backoff: Backoff,
    /// Where the key starts in the lock's name.
    key_start: u32,
    usage: Usage,
}

pub struct Store<T> {
    /// Their number is a power of two.
    shards: Box<[Shard<T>]>,
    /// Held for every change, and locked before a shard.
    queues: Mutex<Queues<Entry<T>>>,
    capacity: usize,
}

/// Aligned to give each lock its own cache line.
#[repr(align(64))]
struct Shard<T>(RwLock<HashSet<ByKey<T>, KeyState>>);

struct ByKey<T>(Arc<Entry<T>>);

/// The standard keyed hash, without the terminator of a string, which only a compound key needs.
#[derive(Default)]
struct KeyState(RandomState);

struct KeyHasher(DefaultHasher);

impl<T> Entry<T> {
    pub fn new(
        value: Arc<T>,
        weight: u32,
        read: CachedRead,
        generation: Generation,
        key_start: usize,
        loaded_at: Instant,
    ) -> Self {
        Self {
            usage: Usage::new(stable_hash(&read.ticket.request.lock[key_start..]), weight),
            value,
            read,
            generation,
            loaded_at,
            young_until: loaded_at + DEFAULT_MAX_AGE,
            backoff: Backoff::default(),
            key_start: key_start as u32,
        }
    }

    /// Returns the value, and postpones the entry's eviction and idle expiry.
    pub fn hit(&self) -> Arc<T> {
        self.usage.record_hit();
        self.value.clone()
    }

    fn key(&self) -> &str {
        &self.read.ticket.request.lock[self.key_start as usize..]
    }
}

impl<T> AsRef<Usage> for Entry<T> {
    fn as_ref(&self) -> &Usage {
        &self.usage
    }
}

impl<T> Store<T> {
    pub fn new(capacity: usize, max_weight: u64) -> Self {
        let shard_count = capacity.min(MAX_SHARDS).next_power_of_two();
        Self {
            shards: (0..shard_count).map(|_| Shard(RwLock::default())).collect(),
            queues: Mutex::new(Queues::new(capacity, max_weight)),
            capacity,
        }
    }

    pub fn capacity(&self) -> usize {
        self.capacity
    }

    pub fn len(&self) -> usize {
        self.queues.lock_unpoisoned().len()
    }

    pub fn weight(&self) -> u64 {
        self.queues.lock_unpoisoned().weight()
    }

    pub fn find<R>(&self, key: &str, query: impl FnOnce(&Arc<Entry<T>>) -> Option<R>) -> Option<R> {
        query(&self.shard(key).0.read_unpoisoned().get(key)?.0)
    }

    pub fn insert(&self, entry: Entry<T>) -> Displaced<Entry<T>> {
        self.insert_locked(Arc::new(entry), &mut self.queues.lock_unpoisoned())
    }

    /// Inserts `entry` only in place of one that satisfies `condition`.
    pub fn replace_if(
        &self,
        entry: Entry<T>,
        condition: impl FnOnce(&Entry<T>) -> bool,
    ) -> Displaced<Entry<T>> {
        let (entry, mut queues) = (Arc::new(entry), self.queues.lock_unpoisoned());
        if self.find(entry.key(), |old| Some(condition(old))) == Some(true) {
            return self.insert_locked(entry, &mut queues);
        }
        Displaced {
            others: vec![entry],
            ..Displaced::new()
        }
    }

    fn insert_locked(
        &self,
        entry: Arc<Entry<T>>,
        queues: &mut Queues<Entry<T>>,
    ) -> Displaced<Entry<T>> {
        // Hits find the old entry until the new one is there.
        let shard = self.shard(entry.key());
        if let Some(ByKey(old)) = shard.0.read_unpoisoned().get(entry.key()) {
            queues.remove(old);
        }
        let mut displaced = queues.insert(&entry);
        for evicted in &displaced.evicted {
            self.shard(evicted.key()).write().remove(evicted.key());
        }
        displaced.replaced = shard.write().replace(ByKey(entry)).map(|old| old.0);
        displaced
    }

    /// Evicts an entry although the store is not full.
    pub fn shrink(&self) -> Displaced<Entry<T>> {
        let mut queues = self.queues.lock_unpoisoned();
        let displaced = queues.shrink();
        for evicted in &displaced.evicted {
            self.shard(evicted.key()).write().remove(evicted.key());
        }
        displaced
    }

    pub fn remove_if(
        &self,
        key: &str,
        condition: impl FnOnce(&Entry<T>) -> bool,
    ) -> Option<Arc<Entry<T>>> {
        let mut queues = self.queues.lock_unpoisoned();
        let mut entries = self.shard(key).write();
        if !condition(&entries.get(key)?.0) {
            return None;
        }
        entries.take(key).map(|entry| entry.0).inspect(|entry| queues.remove(entry))
    }

    pub fn remove_where(&self, condition: impl Fn(&Entry<T>) -> bool) -> Vec<Arc<Entry<T>>> {
        self.remove_from(&self.shards, condition)
    }

    /// Each step applies `condition` once to the entries of one shard. No lock is held between steps.
    pub fn remove_by_shard(
        &self,
        condition: fn(&Entry<T>) -> bool,
    ) -> impl Iterator<Item = Vec<Arc<Entry<T>>>> {
        self.shards.chunks(1).map(move |shard| self.remove_from(shard, condition))
    }

    fn remove_from(
        &self,
        shards: &[Shard<T>],
        condition: impl Fn(&Entry<T>) -> bool,
    ) -> Vec<Arc<Entry<T>>> {
        let (mut queues, mut removed) = (self.queues.lock_unpoisoned(), Vec::new());
        for shard in shards {
            removed.extend(shard.write().extract_if(|it| condition(&it.0)).map(|it| it.0));
        }
        // The sets' order is random, and would make the order of the releases so too.
        removed.sort_unstable_by_key(|entry| entry.read.ticket.sequence);
        removed.iter().for_each(|entry| queues.remove(entry));
        removed
    }

    /// Colliding keys only share a lock: the set within a shard has a keyed hash.
    fn shard(&self, key: &str) -> &Shard<T> {
        let hash = stable_hash(key);
        &self.shards[(hash ^ (hash >> 32)) as usize & (self.shards.len() - 1)]
    }
}

impl<T> Shard<T> {
    fn write(&self) -> RwLockWriteGuard<'_, HashSet<ByKey<T>, KeyState>> {
        self.0.write_unpoisoned()
    }
}

impl BuildHasher for KeyState {
    type Hasher = KeyHasher;

    #[inline]
    fn build_hasher(&self) -> KeyHasher {
        KeyHasher(self.0.build_hasher())
    }
}

impl Hasher for KeyHasher {
    #[inline]
    fn write(&mut self, bytes: &[u8]) {
        self.0.write(bytes);
    }

    #[inline]
    fn write_u8(&mut self, _terminator: u8) {}

    #[inline]
    fn finish(&self) -> u64 {
        self.0.finish()
    }
}

impl<T> Borrow<str> for ByKey<T> {
    fn borrow(&self) -> &str {
        self.0.key()
    }
}

impl<T> Hash for ByKey<T> {
    fn hash<H: Hasher>(&self, hasher: &mut H) {
        self.0.key().hash(hasher);
    }
}

impl<T> PartialEq for ByKey<T> {
    fn eq(&self, other: &Self) -> bool {
        self.0.key() == other.0.key()
    }
}

impl<T> Eq for ByKey<T> {}

#[cfg(all(test, target_pointer_width = "64", target_os = "linux"))]
mod tests {
    use super::*;

    /// The weight and the backoff fill what would be padding.
    #[test]
    fn optional_features_do_not_enlarge_an_entry() {
        let essential = size_of::<(Arc<u8>, CachedRead, Generation, [Instant; 2])>();
        assert_eq!(size_of::<Entry<u8>>(), essential + 24);
    }
}
