//! Chooses the entry to evict, with S3-FIFO (Yang, Zhang, Qiu, Yue and Vinayak, 2023).
//!
//! A new entry is on *probation*, in a short queue. If it has had a hit by the time it reaches the
//! front, it moves to the main queue, where each hit earns it another lap. Otherwise it is evicted,
//! so one-off keys do not displace popular ones.
//!
//! The queues remember as many evicted keys as the cache has entries. Such a key skips probation if
//! it returns soon, or for the second time: admitting every late return would cost hits under a
//! skewed load. It is then *protected* for as many insertions as the cache has entries, because the
//! laps that idle entries have saved up would otherwise push it out before its first hit. So a loop
//! over keys that fit has only hits from its fourth round, whatever the cache held before.
//!
//! With weights, the number of entries above is how many of the current mean weight fit. A lap costs
//! an entry as many hits as it takes the room of such entries, so a heavy one has to be more popular.
//! It is the first to leave probation, and skips that only if it returns
//! within as many insertions as entries of its weight fit.
//!
//! The cache crates that implement this divide the capacity among their shards, and so evict before
//! the cache is full. Here all keys share the queues, which a hit does not touch.

use std::collections::VecDeque;
use std::num::NonZeroUsize;
use std::sync::{Arc, Weak};

use lru::LruCache;
use smallvec::SmallVec;

use crate::sync::atomic::{AtomicBool, AtomicU8, Ordering::Relaxed};

/// One in this many entries is on probation.
const PROBATION_SHARE: usize = 20;

/// A key returns *soon* if no more than one in this many entries was inserted since its eviction.
const SOON_SHARE: u64 = 5;

/// The most laps that an entry can save up.
const MAX_HITS: u8 = 7;

/// What a scan for [idle](super::idle) entries adds to [`Usage::activity`].
const ONE_SCAN: u8 = MAX_HITS + 1;

/// What the queues know about one entry.
pub struct Usage {
    key_hash: u64,
    weight: u32,
    /// The low bits count the hits, and the others the scans since the last one. In one byte, a single
    /// comparison tells a hit that it need update neither.
    activity: AtomicU8,
    is_on_probation: AtomicBool,
    /// The key was remembered when this entry was inserted.
    has_returned: AtomicBool,
    is_removed: AtomicBool,
}

pub struct Queues<E> {
    /// All queues also contain removed entries, which are skipped.
    probation: VecDeque<Weak<E>>,
    protected: VecDeque<Protected<E>>,
    main: VecDeque<Weak<E>>,
    /// The hashes of the keys that have left the cache.
    recent: LruCache<u64, Readmission>,
    /// The clock of the queues. Hits do not advance it.
    insertions: u64,
    len: usize,
    probation_len: usize,
    capacity: usize,
    weight: u64,
    probation_weight: u64,
    max_weight: u64,
}

struct Protected<E> {
    entry: Weak<E>,
    inserted_at: u64,
}

/// When a key that has left the cache skips probation.
enum Readmission {
    IfSoon { evicted_at: u64 },
    Always,
}

/// What an insertion leaves to be dropped outside every lock.
pub struct Displaced<E> {
    /// The entries that had to make room.
    pub evicted: SmallVec<[Arc<E>; 1]>,
    /// The previous entry for the same key.
    pub replaced: Option<Arc<E>>,
    /// Entries that are no longer in the cache. These may be the last references to them.
    pub others: Vec<Arc<E>>,
}

impl<E> Displaced<E> {
    pub fn new() -> Self {
        Self {
            evicted: SmallVec::new(),
            replaced: None,
            others: Vec::new(),
        }
    }
}

impl Usage {
    pub fn new(key_hash: u64, weight: u32) -> Self {
        Self {
            key_hash,
            weight,
            activity: AtomicU8::new(0),
            is_on_probation: AtomicBool::new(false),
            has_returned: AtomicBool::new(false),
            is_removed: AtomicBool::new(false),
        }
    }

    /// Does not write to a popular entry, and may lose one of two concurrent hits.
    pub fn record_hit(&self) {
        let activity = self.activity.load(Relaxed);
        match activity {
            MAX_HITS => {}
            ..MAX_HITS => self.activity.store(activity + 1, Relaxed),
            _ => self.record_hit_after_scan(activity),
        }
    }

    #[cold]
    fn record_hit_after_scan(&self, activity: u8) {
        self.activity.store(MAX_HITS.min(activity % ONE_SCAN + 1), Relaxed);
    }

    /// Returns the number of scans since the last hit, including this one.
    pub fn record_scan(&self) -> u8 {
        self.activity.fetch_add(ONE_SCAN, Relaxed) / ONE_SCAN + 1
    }

    fn hits(&self) -> u8 {
        self.activity.load(Relaxed) % ONE_SCAN
    }

    /// Gives way to a concurrent hit, whose reset of the scans must not be undone.
    fn spend_hits(&self, count: u8) {
        let activity = self.activity.load(Relaxed);
        let rest = activity - count.min(activity % ONE_SCAN);
        let _ = self.activity.compare_exchange(activity, rest, Relaxed, Relaxed);
    }
}

impl<E: AsRef<Usage>> Queues<E> {
    pub fn new(capacity: usize, max_weight: u64) -> Self {
        Self {
            probation: VecDeque::new(),
            protected: VecDeque::new(),
            main: VecDeque::new(),
            recent: LruCache::sparse(NonZeroUsize::MIN.saturating_add(capacity)),
            insertions: 0,
            len: 0,
            probation_len: 0,
            capacity,
            weight: 0,
            probation_weight: 0,
            max_weight,
        }
    }

    pub fn len(&self) -> usize {
        self.len
    }

    pub fn weight(&self) -> u64 {
        self.weight
    }

    /// The entry must not exceed the maximum weight by itself.
    pub fn insert(&mut self, entry: &Arc<E>) -> Displaced<E> {
        let usage = usage_of(entry);
        self.insertions += 1;
        self.end_protection();
        let readmission = self.recent.pop(&usage.key_hash);
        usage.has_returned.store(readmission.is_some(), Relaxed);
        let mut displaced = Displaced::new();
        let weight = u64::from(usage.weight);
        while (self.len >= self.capacity || self.weight + weight > self.max_weight)
            && let Some(evicted) = self.evict(weight, &mut displaced.others)
        {
            displaced.evicted.push(evicted);
        }
        self.compact();
        self.len += 1;
        self.weight += weight;
        while self.recent.len() > self.room().saturating_add(1) {
            self.recent.pop_lru();
        }
        let (is_heavy, entry) = (self.lap_cost(usage) > 1, Arc::downgrade(entry));
        if !readmission.is_some_and(|it| self.skips_probation(usage, it)) {
            usage.is_on_probation.store(true, Relaxed);
            self.probation_len += 1;
            self.probation_weight += weight;
            match is_heavy {
                true => self.probation.push_front(entry),
                false => self.probation.push_back(entry),
            }
        } else {
            let inserted_at = self.insertions;
            self.protected.push_back(Protected { entry, inserted_at });
        }
        displaced
    }

    /// Removes an entry that is no longer valid. Being written does not make a key less popular.
    pub fn remove(&mut self, entry: &Arc<E>) {
        let usage = usage_of(entry);
        if !usage.is_on_probation.load(Relaxed) || usage.hits() > 0 {
            self.recent.put(usage.key_hash, Readmission::Always);
        }
        self.forget(usage);
    }

    /// Evicts an entry although the cache is not full.
    pub fn shrink(&mut self) -> Displaced<E> {
        let mut displaced = Displaced::new();
        displaced.evicted.extend(self.evict(0, &mut displaced.others));
        displaced
    }

    /// Returns how many entries of the current mean weight the cache can hold.
    fn room(&self) -> usize {
        let by_weight = self.max_weight.saturating_mul(self.len as u64).checked_div(self.weight);
        by_weight.map_or(self.capacity, |room| {
            room.min(self.capacity as u64) as usize
        })
    }

    /// Returns the hits that another lap costs, which is how many typical entries this one displaces.
    /// Rounding that up would double the cost for an entry that is barely heavier than the mean.
    fn lap_cost(&self, usage: &Usage) -> u8 {
        let scaled = u64::from(usage.weight).saturating_mul(self.room() as u64);
        let shares = scaled.saturating_add(self.max_weight / 2) / self.max_weight.max(1);
        shares.clamp(1, MAX_HITS.into()) as u8
    }

    fn is_probation_full(&self, new_weight: u64) -> bool {
        let max_weight = self.max_weight / PROBATION_SHARE as u64;
        self.probation_len > (self.capacity - 1) / PROBATION_SHARE
            || (self.probation_len > 0 && self.probation_weight + new_weight > max_weight)
    }

    fn skips_probation(&self, usage: &Usage, readmission: Readmission) -> bool {
        match readmission {
            Readmission::IfSoon { evicted_at } if self.lap_cost(usage) > 1 => {
                self.insertions - evicted_at <= self.max_weight / u64::from(usage.weight)
            }
            Readmission::IfSoon { evicted_at } => {
                self.insertions - evicted_at <= self.room() as u64 / SOON_SHARE
            }
            Readmission::Always => true,
        }
    }

    fn end_protection(&mut self) {
        while let Some(oldest) = self.protected.front()
            && self.insertions - oldest.inserted_at > self.room() as u64
        {
            self.unprotect_oldest();
        }
    }

    fn unprotect_oldest(&mut self) {
        if let Some(oldest) = self.protected.pop_front() {
            self.main.push_back(oldest.entry);
        }
    }

    /// Drops the removed entries once they outnumber the others.
    fn compact(&mut self) {
        let queued = self.probation.len() + self.protected.len() + self.main.len();
        if queued > 2 * self.len + PROBATION_SHARE {
            self.probation.retain(|entry| entry.strong_count() > 0);
            self.protected.retain(|it| it.entry.strong_count() > 0);
            self.main.retain(|entry| entry.strong_count() > 0);
        }
    }

    fn evict(&mut self, new_weight: u64, skipped: &mut Vec<Arc<E>>) -> Option<Arc<E>> {
        // Concurrent hits could otherwise keep every entry forever.
        let mut laps_left = self.len.saturating_mul(MAX_HITS.into());
        loop {
            if self.main.is_empty() && self.probation_len == 0 {
                self.unprotect_oldest();
            }
            let is_on_probation = self.is_probation_full(new_weight) || self.main.is_empty();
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
            let (hits, cost) = (usage.hits(), self.lap_cost(usage));
            if hits < cost || laps_left == 0 {
                if is_on_probation {
                    self.remember_evicted(usage);
                }
                self.forget(usage);
                return Some(entry);
            }
            if is_on_probation {
                self.end_probation(usage);
            } else {
                usage.spend_hits(cost);
                laps_left -= 1;
            }
            self.main.push_back(next);
        }
    }

    fn remember_evicted(&mut self, usage: &Usage) {
        let readmission = match usage.has_returned.load(Relaxed) && self.lap_cost(usage) == 1 {
            true => Readmission::Always,
            false => Readmission::IfSoon {
                evicted_at: self.insertions,
            },
        };
        self.recent.put(usage.key_hash, readmission);
    }

    fn forget(&mut self, usage: &Usage) {
        usage.is_removed.store(true, Relaxed);
        self.end_probation(usage);
        self.len -= 1;
        self.weight -= u64::from(usage.weight);
    }

    fn end_probation(&mut self, usage: &Usage) {
        if usage.is_on_probation.swap(false, Relaxed) {
            self.probation_len -= 1;
            self.probation_weight -= u64::from(usage.weight);
        }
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
                queues: Queues::new(capacity, u64::MAX),
                entries: HashMap::new(),
            }
        }

        /// Returns whether it was a hit.
        fn look_up(&mut self, key: u64) -> bool {
            self.look_up_weighing(key, 1)
        }

        fn look_up_weighing(&mut self, key: u64, weight: u32) -> bool {
            if let Some(entry) = self.entries.get(&key) {
                entry.0.record_hit();
                return true;
            }
            let entry = Arc::new(Entry(Usage::new(key, weight)));
            for evicted in self.queues.insert(&entry).evicted {
                self.entries.remove(&evicted.0.key_hash).unwrap();
            }
            self.entries.insert(key, entry);
            false
        }
    }

    /// Draws from 10,000 keys with the exponent 0.99, as `benches/compare` does.
    fn zipf(one_off_percent: u8) -> impl Iterator<Item = u64> {
        let mut total = 0.0;
        let mut add = |rank| {
            total += f64::from(rank).powf(-0.99);
            total
        };
        let cumulative: Vec<_> = (1..=10_000).map(&mut add).collect();
        let mut random = fastrand::Rng::with_seed(1);
        (10_000..).map(move |one_off| {
            let point = random.f64() * total;
            match random.u8(..100) < one_off_percent {
                true => one_off,
                false => cumulative.partition_point(|sum| *sum < point) as u64,
            }
        })
    }

    /// moka reaches 73.1% and 57.1%. Always keeping the most popular keys would reach 75.6%.
    #[test]
    fn hit_ratios_under_zipf_are_those_of_the_manual() {
        for (one_off_percent, permille) in [(0, 736), (20, 589)] {
            let mut cache = Model::new(1000);
            let hits =
                zipf(one_off_percent).take(500_000).filter(|key| cache.look_up(*key)).count();
            assert!(hits >= 500 * permille, "{hits} hits");
        }
    }

    /// What a cache may have served before its working set shifts.
    fn histories(capacity: u64) -> [Vec<u64>; 5] {
        [
            (0..capacity * 4 / 5).collect(),
            (0..5 * capacity).collect(),
            (0..9).flat_map(|_| 0..capacity).collect(),
            zipf(0).take(10 * capacity as usize).collect(),
            zipf(20).take(10 * capacity as usize).collect(),
        ]
    }

    const LOOP_START: u64 = 1 << 32;

    #[test]
    fn loop_that_fits_has_only_hits_from_its_fourth_round() {
        for capacity in [1, 2, 3, 20, 21, 100] {
            for (index, history) in histories(capacity).iter().enumerate() {
                for size in 1..=capacity {
                    let mut cache = Model::new(capacity as usize);
                    history.iter().for_each(|key| _ = cache.look_up(*key));
                    let round = |_| (0..size).filter(|n| !cache.look_up(LOOP_START + n)).count();
                    let loads = [1, 2, 3, 4].map(round);
                    assert_eq!(
                        loads[3], 0,
                        "{size} of {capacity}, history {index}: {loads:?}"
                    );
                }
            }
        }
    }

    #[test]
    fn loop_is_admitted_beside_popular_keys() {
        for history in histories(200) {
            let mut cache = Model::new(200);
            history.iter().for_each(|key| _ = cache.look_up(*key));
            let keys = || (0..160).flat_map(|n| [n % 40, LOOP_START + n]);
            let loads =
                [1, 2, 3, 4, 5, 6].map(|_| keys().filter(|key| !cache.look_up(*key)).count());
            assert_eq!(loads[5], 0, "{loads:?}");
        }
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
    fn weight_and_remembered_keys_stay_bounded() {
        let mut random = fastrand::Rng::with_seed(1);
        for (capacity, max_weight) in [(usize::MAX, 100), (usize::MAX, 2000), (10, 400)] {
            let mut cache = Model::new(capacity);
            cache.queues.max_weight = max_weight;
            for _ in 0..20_000 {
                let key = random.u64(..5000) % random.u64(1..5000);
                if random.u8(..8) > 0 {
                    cache.look_up_weighing(key, random.u32(1..=100));
                } else if let Some(entry) = cache.entries.remove(&key) {
                    cache.queues.remove(&entry);
                }
                let weight: u64 = cache.entries.values().map(|it| u64::from(it.0.weight)).sum();
                assert!(weight == cache.queues.weight() && weight <= max_weight);
                assert!(cache.entries.len() <= capacity && cache.queues.recent.len() < 200);
            }
        }
    }

    #[test]
    fn loop_of_heavy_values_displaces_idle_light_ones() {
        for history in histories(200) {
            let mut cache = Model::new(usize::MAX);
            cache.queues.max_weight = 200;
            history.iter().for_each(|key| _ = cache.look_up(*key));
            let round = |_| (0..8).filter(|n| !cache.look_up_weighing(LOOP_START + n, 20)).count();
            let loads = [1, 2, 3, 4, 5, 6].map(round);
            assert_eq!(loads[5], 0, "{loads:?}");
        }
    }

    #[test]
    fn similar_weights_have_the_hits_of_equal_ones() {
        // Every other request repeats a recent key.
        let hits = |weight_of: fn(u64) -> u32| {
            let mut cache = Model::new(10_000);
            cache.queues.max_weight = 300_000;
            let (mut random, mut requested) = (fastrand::Rng::with_seed(1), Vec::new());
            for key in zipf(20).take(20_000) {
                requested.push(key);
                requested
                    .push(requested[requested.len() - 1 - random.usize(..requested.len().min(20))]);
            }
            let is_hit = |key: &u64| cache.look_up_weighing(*key, weight_of(*key));
            requested.into_iter().filter(is_hit).count()
        };
        let (equal, similar) = (hits(|_| 1000), hits(|key| 995 + (key % 11) as u32));
        assert!(100 * similar >= 99 * equal, "{similar} against {equal}");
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

    #[test]
    fn laps_and_scans_do_not_change_each_others_counts() {
        let usage = Usage::new(0, 1);
        (0..20).for_each(|_| usage.record_hit());
        assert_eq!((usage.record_scan(), usage.hits()), (1, MAX_HITS));
        usage.spend_hits(2);
        assert_eq!((usage.record_scan(), usage.hits()), (2, MAX_HITS - 2));
        usage.record_hit();
        assert_eq!((usage.record_scan(), usage.hits()), (1, MAX_HITS - 1));
    }
}
