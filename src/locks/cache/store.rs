//! A bounded set of entries. A lookup takes one shard's read lock, and no lock that all keys share.
//!
//! Eviction is CLOCK (second chance), which approximates LRU without reordering on a hit. Methods
//! return the entries that they remove: dropping one sends a release and runs the value's
//! destructor, which must happen outside every lock.

use std::borrow::Borrow;
use std::collections::{HashSet, VecDeque};
use std::hash::{Hash, Hasher};
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, Mutex, PoisonError, RwLock, RwLockWriteGuard, Weak};

use tokio::time::Instant;

use crate::engine::CachedRead;
use crate::sync::MutexExt;

const MAX_SHARDS: usize = 64;

pub struct Entry<T> {
    pub value: Arc<T>,
    pub read: CachedRead,
    /// When the load started.
    pub loaded_at: Instant,
    /// Where the key starts in the lock's name.
    key_start: u32,
    was_hit: AtomicBool,
}

pub struct Store<T> {
    /// Their number is a power of two.
    shards: Box<[Shard<T>]>,
    /// Held for every change, and locked before a shard.
    order: Mutex<Order<T>>,
    capacity: usize,
}

/// Aligned to give each lock its own cache line.
#[repr(align(64))]
struct Shard<T>(RwLock<HashSet<ByKey<T>>>);

struct Order<T> {
    /// The next candidate for eviction is at the front. Removed entries are skipped.
    queue: VecDeque<Weak<Entry<T>>>,
    len: usize,
}

struct ByKey<T>(Arc<Entry<T>>);

impl<T> Entry<T> {
    pub fn new(value: Arc<T>, read: CachedRead, key_start: usize, loaded_at: Instant) -> Self {
        Self {
            value,
            read,
            loaded_at,
            key_start: key_start as u32,
            was_hit: AtomicBool::new(false),
        }
    }

    /// Returns the value, and spares the entry from the next eviction that reaches it.
    pub fn hit(&self) -> Arc<T> {
        if !self.was_hit.load(Relaxed) {
            self.was_hit.store(true, Relaxed);
        }
        self.value.clone()
    }

    fn key(&self) -> &str {
        &self.read.ticket.request.lock[self.key_start as usize..]
    }
}

impl<T> Store<T> {
    pub fn new(capacity: usize) -> Self {
        let shard_count = capacity.min(MAX_SHARDS).next_power_of_two();
        Self {
            shards: (0..shard_count).map(|_| Shard(RwLock::default())).collect(),
            order: Mutex::new(Order {
                queue: VecDeque::new(),
                len: 0,
            }),
            capacity,
        }
    }

    pub fn capacity(&self) -> usize {
        self.capacity
    }

    pub fn len(&self) -> usize {
        self.order.lock_unpoisoned().len
    }

    pub fn find<R>(&self, key: &str, query: impl FnOnce(&Entry<T>) -> Option<R>) -> Option<R> {
        let entries = self.shard(key).0.read();
        query(&entries.unwrap_or_else(PoisonError::into_inner).get(key)?.0)
    }

    /// Returns the entry that had to make room, if any.
    pub fn insert(&self, entry: Entry<T>) -> Option<Arc<Entry<T>>> {
        let mut order = self.order.lock_unpoisoned();
        let mut displaced = self.take(&mut order, entry.key(), |_| true);
        if order.len >= self.capacity {
            displaced = self.evict(&mut order);
        }
        if order.queue.len() > 2 * order.len + MAX_SHARDS {
            order.queue.retain(|entry| entry.strong_count() > 0);
        }
        let entry = Arc::new(entry);
        order.queue.push_back(Arc::downgrade(&entry));
        order.len += 1;
        self.shard(entry.key()).write().insert(ByKey(entry));
        displaced
    }

    pub fn remove_if(
        &self,
        key: &str,
        condition: impl FnOnce(&Entry<T>) -> bool,
    ) -> Option<Arc<Entry<T>>> {
        self.take(&mut self.order.lock_unpoisoned(), key, condition)
    }

    pub fn remove_all(&self) -> Vec<Arc<Entry<T>>> {
        let mut order = self.order.lock_unpoisoned();
        let mut removed = Vec::with_capacity(order.len);
        for shard in &self.shards {
            removed.extend(shard.write().drain().map(|entry| entry.0));
        }
        order.queue.clear();
        order.len = 0;
        removed
    }

    fn evict(&self, order: &mut Order<T>) -> Option<Arc<Entry<T>>> {
        // Concurrent hits could otherwise keep every entry forever.
        let mut second_chances = order.len;
        loop {
            let next = order.queue.pop_front()?;
            let Some(entry) = next.upgrade() else {
                continue;
            };
            if second_chances > 0 && entry.was_hit.swap(false, Relaxed) {
                second_chances -= 1;
                order.queue.push_back(next);
            } else if let Some(evicted) =
                self.take(order, entry.key(), |current| std::ptr::eq(current, &*entry))
            {
                return Some(evicted);
            }
        }
    }

    fn take(
        &self,
        order: &mut Order<T>,
        key: &str,
        condition: impl FnOnce(&Entry<T>) -> bool,
    ) -> Option<Arc<Entry<T>>> {
        let mut entries = self.shard(key).write();
        if !condition(&entries.get(key)?.0) {
            return None;
        }
        order.len -= 1;
        entries.take(key).map(|entry| entry.0)
    }

    /// Uses FNV-1a. Colliding keys only share a lock: the set within a shard has a keyed hash.
    fn shard(&self, key: &str) -> &Shard<T> {
        let hash = key.bytes().fold(0x811c_9dc5_u32, |hash, byte| {
            (hash ^ u32::from(byte)).wrapping_mul(0x0100_0193)
        });
        &self.shards[(hash ^ (hash >> 16)) as usize & (self.shards.len() - 1)]
    }
}

impl<T> Shard<T> {
    fn write(&self) -> RwLockWriteGuard<'_, HashSet<ByKey<T>>> {
        self.0.write().unwrap_or_else(PoisonError::into_inner)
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
