//! Chooses the entry to evict, with S3-FIFO (Yang, Zhang, Qiu, Yue and Vinayak, 2023).
//!
//! A new entry is on *probation*, in a short queue. If it has had a hit by the time it reaches the
//! front, it moves to the main queue, where each hit earns it another lap. Otherwise it is evicted,
//! so one-off keys do not displace popular ones. A key that returns soon skips probation.
//!
//! The cache crates that implement this divide the capacity among their shards, and so evict before
//! the cache is full. Here all keys share the queues, which a hit does not touch.

use std::collections::VecDeque;
use std::num::NonZeroUsize;
use std::sync::atomic::{AtomicBool, AtomicU8, Ordering::Relaxed};
use std::sync::{Arc, Weak};

use lru::LruCache;

/// One in this many entries is on probation.
const PROBATION_SHARE: usize = 20;

/// The most laps that an entry can save up.
const MAX_HITS: u8 = 7;

/// What the queues know about one entry.
pub struct Usage {
    key_hash: u64,
    hits: AtomicU8,
    is_on_probation: AtomicBool,
    is_removed: AtomicBool,
}

pub struct Queues<E> {
    /// Both queues also contain removed entries, which are skipped.
    probation: VecDeque<Weak<E>>,
    main: VecDeque<Weak<E>>,
    /// The hashes of the keys that skip probation.
    recent: LruCache<u64, ()>,
    len: usize,
    probation_len: usize,
    capacity: usize,
}

/// What an insertion leaves to be dropped outside every lock.
pub struct Displaced<E> {
    /// The entry that had to make room.
    pub evicted: Option<Arc<E>>,
    /// Entries that are no longer in the cache. These may be the last references to them.
    pub others: Vec<Arc<E>>,
}

impl<E> Displaced<E> {
    pub fn new() -> Self {
        Self {
            evicted: None,
            others: Vec::new(),
        }
    }
}

impl Usage {
    pub fn new(key_hash: u64) -> Self {
        Self {
            key_hash,
            hits: AtomicU8::new(0),
            is_on_probation: AtomicBool::new(false),
            is_removed: AtomicBool::new(false),
        }
    }

    /// Does not write to a popular entry, and may lose one of two concurrent hits.
    pub fn record_hit(&self) {
        let hits = self.hits.load(Relaxed);
        if hits < MAX_HITS {
            self.hits.store(hits + 1, Relaxed);
        }
    }
}

impl<E: AsRef<Usage>> Queues<E> {
    pub fn new(capacity: usize) -> Self {
        Self {
            probation: VecDeque::new(),
            main: VecDeque::new(),
            recent: LruCache::sparse(NonZeroUsize::MIN.saturating_add(capacity / 2)),
            len: 0,
            probation_len: 0,
            capacity,
        }
    }

    pub fn len(&self) -> usize {
        self.len
    }

    pub fn insert(&mut self, entry: &Arc<E>) -> Displaced<E> {
        let usage = usage_of(entry);
        let is_returning = self.recent.pop(&usage.key_hash).is_some();
        let mut displaced = Displaced::new();
        if self.len >= self.capacity {
            displaced.evicted = self.evict(&mut displaced.others);
        }
        if self.probation.len() + self.main.len() > 2 * self.len + PROBATION_SHARE {
            self.probation.retain(|entry| entry.strong_count() > 0);
            self.main.retain(|entry| entry.strong_count() > 0);
        }
        self.len += 1;
        if is_returning {
            self.main.push_back(Arc::downgrade(entry));
        } else {
            usage.is_on_probation.store(true, Relaxed);
            self.probation_len += 1;
            self.probation.push_back(Arc::downgrade(entry));
        }
        displaced
    }

    /// Removes an entry that is no longer valid. Being written does not make a key less popular.
    pub fn remove(&mut self, entry: &Arc<E>) {
        let usage = usage_of(entry);
        if !usage.is_on_probation.load(Relaxed) || usage.hits.load(Relaxed) > 0 {
            self.recent.put(usage.key_hash, ());
        }
        self.forget(usage);
    }

    fn evict(&mut self, skipped: &mut Vec<Arc<E>>) -> Option<Arc<E>> {
        // Concurrent hits could otherwise keep every entry forever.
        let mut laps_left = self.len.saturating_mul(MAX_HITS.into());
        loop {
            let is_on_probation =
                self.probation_len > (self.capacity - 1) / PROBATION_SHARE || self.main.is_empty();
            let queue = match is_on_probation {
                true => &mut self.probation,
                false => &mut self.main,
            };
            let next = queue.pop_front()?;
            let Some(entry) = next.upgrade() else {
                continue;
            };
            let usage = usage_of(&entry);
            if usage.is_removed.load(Relaxed) {
                skipped.push(entry);
                continue;
            }
            let hits = usage.hits.load(Relaxed);
            if hits == 0 || laps_left == 0 {
                if is_on_probation {
                    self.recent.put(usage.key_hash, ());
                }
                self.forget(usage);
                return Some(entry);
            }
            if is_on_probation {
                self.end_probation(usage);
            } else {
                usage.hits.store(hits - 1, Relaxed);
                laps_left -= 1;
            }
            self.main.push_back(next);
        }
    }

    fn forget(&mut self, usage: &Usage) {
        usage.is_removed.store(true, Relaxed);
        self.end_probation(usage);
        self.len -= 1;
    }

    fn end_probation(&mut self, usage: &Usage) {
        self.probation_len -= usize::from(usage.is_on_probation.swap(false, Relaxed));
    }
}

fn usage_of<E: AsRef<Usage>>(entry: &Arc<E>) -> &Usage {
    (**entry).as_ref()
}

#[cfg(test)]
mod tests {
    use std::collections::HashMap;

    use super::*;

    struct Entry(Usage);

    impl AsRef<Usage> for Entry {
        fn as_ref(&self) -> &Usage {
            &self.0
        }
    }

    struct Model {
        queues: Queues<Entry>,
        entries: HashMap<u64, Arc<Entry>>,
    }

    impl Model {
        fn new(capacity: usize) -> Self {
            Self {
                queues: Queues::new(capacity),
                entries: HashMap::new(),
            }
        }

        /// Returns whether it was a hit.
        fn look_up(&mut self, key: u64) -> bool {
            if let Some(entry) = self.entries.get(&key) {
                entry.0.record_hit();
                return true;
            }
            let entry = Arc::new(Entry(Usage::new(key)));
            if let Some(evicted) = self.queues.insert(&entry).evicted {
                self.entries.remove(&evicted.0.key_hash).unwrap();
            }
            self.entries.insert(key, entry);
            false
        }
    }

    /// moka reaches 73.1%, and always keeping the most popular keys would reach 75.6%.
    #[test]
    fn hit_ratio_under_zipf_exceeds_that_of_moka() {
        let mut total = 0.0;
        let mut add = |rank| {
            total += f64::from(rank).powf(-0.99);
            total
        };
        let cumulative: Vec<_> = (1..=10_000).map(&mut add).collect();
        let (mut random, mut cache) = (fastrand::Rng::with_seed(1), Model::new(1000));
        let lookups = (0..300_000).map(|_| {
            let point = random.f64() * total;
            cache.look_up(cumulative.partition_point(|sum| *sum < point) as u64)
        });
        let hits = lookups.collect::<Vec<_>>()[50_000..].iter().filter(|it| **it).count();
        assert!(hits > 250_000 * 731 / 1000, "{hits} hits");
    }

    #[test]
    fn scan_does_not_displace_keys_that_had_a_hit() {
        let mut cache = Model::new(100);
        for key in (0..90).chain(0..90).chain(1000..3000) {
            cache.look_up(key);
        }
        assert!((0..90).all(|key| cache.look_up(key)));
    }

    #[test]
    fn evicts_exactly_when_full() {
        let mut random = fastrand::Rng::with_seed(1);
        for capacity in [1, 2, 3, 20, 21, 50] {
            let mut cache = Model::new(capacity);
            for _ in 0..5000 {
                let (key, before) = (random.u64(..3 * capacity as u64), cache.entries.len());
                if random.u8(..4) > 0 {
                    let added = usize::from(!cache.look_up(key));
                    assert_eq!(cache.entries.len(), capacity.min(before + added));
                } else if let Some(entry) = cache.entries.remove(&key) {
                    cache.queues.remove(&entry);
                }
                assert_eq!(cache.queues.len(), cache.entries.len());
            }
        }
    }
}
