//! A cache's counters. Without the `metrics` feature, they do nothing.

use std::sync::Arc;

/// Why an entry was removed.
#[derive(Clone, Copy)]
pub enum Removal {
    Write,
    Lost,
    MaxAge,
    Manual,
    Evicted,
}

/// How a refresh has ended.
#[derive(Clone, Copy)]
pub enum Refreshed {
    Loaded,
    Failed,
    /// The load was not polled.
    Skipped,
}

/// The counters are registered once, so that a hit does not search the recorder.
pub struct Metrics {
    #[cfg(feature = "metrics")]
    counters: Counters,
}

#[cfg(feature = "metrics")]
struct Counters {
    cache: Arc<str>,
    hits: metrics::Counter,
    misses: metrics::Counter,
    /// Indexed by [`Removal`].
    invalidations: [metrics::Counter; 5],
}

#[cfg(feature = "metrics")]
impl Metrics {
    pub fn new(cache: &Arc<str>) -> Self {
        use metrics::{counter, describe_counter};

        const HITS: &str = "lockwright_cache_hits_total";
        const MISSES: &str = "lockwright_cache_misses_total";
        const INVALIDATIONS: &str = "lockwright_cache_invalidations_total";
        // An exporter passes control characters on to terminals and dashboards.
        let escape = |c: char| match c.is_control() {
            true => c.escape_unicode().to_string(),
            false => c.to_string(),
        };
        let cache: Arc<str> = cache.chars().map(escape).collect::<String>().into();
        describe_counter!(HITS, "Lookups that were served from memory");
        describe_counter!(MISSES, "Lookups that found no valid value");
        describe_counter!(INVALIDATIONS, "Cached values that were removed, by reason");
        let invalidations = ["write", "lost", "max_age", "manual", "evicted"]
            .map(|reason| counter!(INVALIDATIONS, "cache" => cache.clone(), "reason" => reason));
        let counters = Counters {
            hits: counter!(HITS, "cache" => cache.clone()),
            misses: counter!(MISSES, "cache" => cache.clone()),
            invalidations,
            cache,
        };
        Self { counters }
    }

    pub fn hit(&self) {
        self.counters.hits.increment(1);
    }

    pub fn miss(&self) {
        self.counters.misses.increment(1);
    }

    pub fn removed(&self, reason: Removal) {
        self.counters.invalidations[reason as usize].increment(1);
    }

    /// Registers its counters on use, so that a cache without refreshes exports none.
    pub fn refreshed(&self, outcome: Refreshed) {
        const REFRESHES: &str = "lockwright_cache_refreshes_total";
        metrics::describe_counter!(REFRESHES, "Background loads, by outcome");
        for (index, name) in ["loaded", "failed", "skipped"].into_iter().enumerate() {
            let cache = self.counters.cache.clone();
            metrics::counter!(REFRESHES, "cache" => cache, "outcome" => name)
                .increment(u64::from(index == outcome as usize));
        }
    }
}

#[cfg(not(feature = "metrics"))]
impl Metrics {
    pub fn new(_cache: &Arc<str>) -> Self {
        Self {}
    }

    pub fn hit(&self) {}

    pub fn miss(&self) {}

    pub fn removed(&self, _reason: Removal) {}

    pub fn refreshed(&self, _outcome: Refreshed) {}
}
