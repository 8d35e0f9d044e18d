//! What a cache and its entries remember of their refreshes.

use std::collections::HashSet;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use crate::sync::atomic::{AtomicU32, Ordering::Relaxed};
use crate::telemetry::RefreshLog;

/// The bits of a [`Backoff`] that count its attempts.
const ATTEMPT_BITS: u32 = 3;
const ATTEMPT_MASK: u32 = (1 << ATTEMPT_BITS) - 1;

/// The longest pause of a [`Backoff`] is 31 s.
const MAX_DOUBLINGS: u32 = 5;

/// The refreshes of one cache.
#[derive(Default)]
pub struct Refreshes {
    pub state: Mutex<State>,
    pub log: RefreshLog,
}

#[derive(Default)]
pub struct State {
    pub running: usize,
    pub retries: usize,
    /// The locks of the keys that are being refreshed.
    pub claimed: HashSet<Arc<str>>,
}

/// Spaces out the refreshes of a value that they fail to replace.
///
/// The low bits count the attempts. The others are the value's age in seconds from which the next is
/// allowed. Four bytes fit into an entry's padding, so a cache without refreshes pays nothing.
#[derive(Default)]
pub struct Backoff(AtomicU32);

impl Backoff {
    pub fn is_over(&self, age: Duration) -> bool {
        age.as_secs() >= u64::from(self.0.load(Relaxed) >> ATTEMPT_BITS)
    }

    pub fn has_attempts(&self) -> bool {
        self.0.load(Relaxed) != 0
    }

    /// Records an attempt that has ended at `age`. The pauses are 0, 1, 3, 7, 15 and then 31 s.
    pub fn extend(&self, age: Duration) {
        let attempts = (self.0.load(Relaxed) & ATTEMPT_MASK).min(MAX_DOUBLINGS);
        let next = (age.as_secs() + (1 << attempts) - 1).min((u32::MAX >> ATTEMPT_BITS).into());
        self.0.store(((next as u32) << ATTEMPT_BITS) | (attempts + 1), Relaxed);
    }
}
