//! The names that a client has written, and when.
//!
//! A write counts from its end, because a replicated grant can expire on a new primary while the
//! write continues on the old one.
//!
//! A partition can last for any time, and not every server tells when it began. So no write is too
//! old to remember. To bound its memory, the history replaces the oldest names by their *stems*, the
//! text before the first colon.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use lru::LruCache;
use tokio::time::Instant;

use super::timing::WRITE_HISTORY;
use crate::protocol::LostWrites;

/// This many names are kept, however old they are.
const MIN_NAMES: usize = 10_000;

const MAX_NAMES: usize = 100_000;

/// With this many stems, all caches are cleared.
const MAX_STEMS: usize = 1000;

pub struct WriteHistory {
    /// By the sequence number of their ticket.
    running: BTreeMap<u64, Arc<str>>,
    /// When the latest write of each name ended.
    ended: LruCache<Arc<str>, Instant>,
    dropped: Stems,
    /// When the latest write of a dropped name ended.
    dropped_until: Option<Instant>,
}

/// The stems of the names that were dropped.
#[derive(Clone, Default)]
pub struct Stems(BTreeSet<Arc<str>>);

/// What a client has to invalidate again.
pub struct Targets {
    pub locks: Vec<Arc<str>>,
    /// Everything that is cached under one of these.
    pub stems: Stems,
}

impl Default for WriteHistory {
    fn default() -> Self {
        Self {
            running: BTreeMap::new(),
            ended: LruCache::unbounded(),
            dropped: Stems::default(),
            dropped_until: None,
        }
    }
}

impl WriteHistory {
    pub fn begin(&mut self, sequence: u64, lock: Arc<str>) {
        self.running.insert(sequence, lock);
    }

    /// Ignores a write that has not begun.
    pub fn end(&mut self, sequence: u64) {
        if let Some(lock) = self.running.remove(&sequence) {
            self.record(lock);
        }
    }

    /// Notes a write that has just ended.
    pub fn record(&mut self, lock: Arc<str>) {
        let now = Instant::now();
        self.ended.put(lock, now);
        while self.ended.len() > MIN_NAMES
            && (self.ended.len() > MAX_NAMES
                || self.ended.peek_lru().is_some_and(|(_, at)| now - *at > WRITE_HISTORY))
            && let Some((name, ended_at)) = self.ended.pop_lru()
        {
            self.dropped.insert(&name);
            self.dropped_until = Some(ended_at);
        }
    }

    /// The names stay recorded, because the client can be sent back and forth.
    pub fn targets(&self, lost: LostWrites) -> Targets {
        let stems = match self.dropped_until {
            Some(ended_at) if lost.includes(ended_at) => self.dropped.clone(),
            _ => Stems::default(),
        };
        let newest_first = self.ended.iter();
        let ended = newest_first.take_while(|(_, at)| lost.includes(**at)).map(|(lock, _)| lock);
        let locks = self.running.values().chain(ended).cloned().collect();
        Targets { locks, stems }
    }
}

impl Stems {
    fn insert(&mut self, name: &str) {
        if !self.includes(name) {
            self.0.insert(stem(name).into());
        }
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub fn includes(&self, name: &str) -> bool {
        self.0.len() >= MAX_STEMS || self.0.contains(stem(name))
    }
}

/// A cache and the locks of its keys have the same stem.
fn stem(name: &str) -> &str {
    name.split_once(':').map_or(name, |(stem, _)| stem)
}

#[cfg(test)]
mod tests {
    use tokio::time::advance;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn stems_are_invalidated_only_if_a_dropped_write_may_be_lost() {
        let (mut history, start) = (WriteHistory::default(), Instant::now());
        history.begin(0, "running".into());
        history.begin(1, "long".into());
        for key in 0..MIN_NAMES {
            history.begin(2, format!("rows:{key}").into());
            history.end(2);
        }
        advance(2 * WRITE_HISTORY).await;
        history.end(1);

        let recent = history.targets(LostWrites::Since(start + WRITE_HISTORY));
        assert_eq!(recent.locks, ["running", "long"].map(Arc::<str>::from));
        assert!(recent.stems.is_empty());
        for lost in [LostWrites::Since(start), LostWrites::Unknown] {
            let all = history.targets(lost);
            assert_eq!(all.locks.len(), MIN_NAMES + 1);
            assert!(all.stems.includes("rows:0") && !all.stems.includes("other:0"));
        }
    }
}
