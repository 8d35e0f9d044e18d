//! Tells the probes of live lookups from those that were left in a queue.
//!
//! A queue entry has no lease, so the probe of a client that is killed or paused stays until the lock is
//! released. A live sender replaces its ticket in every probe interval. A probe therefore counts only if
//! this client has seen it appear between two listings, and only for a short time after that.
//!
//! The client keeps the record, and not each wait, so that a wait that is retried with a short timeout
//! still passes probes on.

use std::collections::HashMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use lru::LruCache;
use tokio::time::Instant;

use crate::protocol::LockInfo;
use crate::sync::MutexExt;

/// For how many intervals a new probe counts. The second allows for a sender with slower requests.
const COUNTED_INTERVALS: u32 = 2;

/// For how many intervals a listing is remembered. A listing of Redlock can miss a slow server's probes.
const REMEMBERED_INTERVALS: u32 = 5;

/// The probes in the recent listings of each lock, in the order of their latest listings.
pub(super) struct Sightings(Mutex<LruCache<Arc<str>, SeenProbes>>);

struct SeenProbes {
    listed_at: Instant,
    by_ticket: HashMap<String, Sighting>,
}

struct Sighting {
    counts_until: Instant,
    listed_at: Instant,
}

impl Default for Sightings {
    fn default() -> Self {
        Self(Mutex::new(LruCache::unbounded()))
    }
}

impl Sightings {
    /// Records a listing of `lock` whose waiters are all probes, and removes those that do not count.
    pub fn remove_abandoned(
        &self,
        lock: Arc<str>,
        queues: &mut [LockInfo],
        listed_at: Instant,
        interval: Duration,
    ) {
        let is_recent = |earlier: Instant| listed_at - earlier < interval * REMEMBERED_INTERVALS;
        let mut locks = self.0.lock_unpoisoned();
        let previous = locks.pop(&lock).filter(|it| is_recent(it.listed_at));
        while locks.peek_lru().is_some_and(|(_, it)| !is_recent(it.listed_at)) {
            locks.pop_lru();
        }
        let (mut by_ticket, counts_until) = match previous {
            Some(seen) => (seen.by_ticket, listed_at + interval * COUNTED_INTERVALS),
            // The probes in a first listing can be of any age.
            None => (HashMap::new(), listed_at),
        };
        by_ticket.retain(|_, it| is_recent(it.listed_at));
        for queue in queues {
            queue.waiters.retain(|probe| {
                let sighting = by_ticket.entry(probe.ticket.clone()).or_insert(Sighting {
                    counts_until,
                    listed_at,
                });
                sighting.listed_at = listed_at;
                listed_at < sighting.counts_until
            });
        }
        locks.put(
            lock,
            SeenProbes {
                listed_at,
                by_ticket,
            },
        );
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::protocol::TicketInfo;

    const INTERVAL: Duration = Duration::from_secs(1);

    /// Lists `lock` after that many seconds, and returns how many of the probes count.
    fn list(seen: &Sightings, start: Instant, lock: &str, second: u32, tickets: &[&str]) -> usize {
        let mut queues = [LockInfo {
            name: lock.into(),
            permits: 1,
            is_paused: false,
            holders: Vec::new(),
            waiters: tickets.iter().map(|it| TicketInfo::new(it, "", 1, 1)).collect(),
        }];
        seen.remove_abandoned(
            lock.into(),
            &mut queues,
            start + INTERVAL * second,
            INTERVAL,
        );
        queues[0].waiters.len()
    }

    /// Returns the counts of one lock's listings, which are `gap` seconds apart.
    fn counts(gap: u32, listings: &[&[&str]]) -> Vec<usize> {
        let (seen, start) = (Sightings::default(), Instant::now());
        let numbered = (0..).zip(listings);
        numbered
            .map(|(number, tickets)| list(&seen, start, "a", number * gap, tickets))
            .collect()
    }

    #[test]
    fn probe_in_the_first_listing_never_counts() {
        assert_eq!(counts(1, &[&["c:1"][..]; 8]), [0; 8]);
    }

    #[test]
    fn probe_that_is_not_replaced_stops_counting() {
        let probe = &["c:1"];
        assert_eq!(counts(1, &[&[], probe, probe, probe]), [0, 1, 1, 0]);
    }

    #[test]
    fn slow_sender_counts_without_a_gap() {
        let listings = [&["c:1"][..], &["c:2"], &["c:2"], &["c:3"], &["c:3"]];
        assert_eq!(counts(1, &listings), [0, 1, 1, 1, 1]);
    }

    #[test]
    fn incomplete_listing_does_not_revive_a_probe() {
        assert_eq!(counts(1, &[&["c:1"], &[], &["c:1"]]), [0, 0, 0]);
    }

    #[test]
    fn only_a_recent_listing_shows_that_a_probe_is_new() {
        assert_eq!(counts(4, &[&[], &["c:1"]]), [0, 1]);
        assert_eq!(counts(5, &[&[], &["c:1"]]), [0, 0]);
    }

    #[test]
    fn old_locks_and_tickets_are_forgotten() {
        let (seen, start) = (Sightings::default(), Instant::now());
        list(&seen, start, "other", 0, &["c:0"]);
        for second in 0..100 {
            list(&seen, start, "a", second, &[&format!("c:{second}")]);
        }
        let locks = seen.0.lock_unpoisoned();
        let sizes: Vec<_> = locks.iter().map(|(_, it)| it.by_ticket.len()).collect();
        assert_eq!(sizes, [5]);
    }
}
