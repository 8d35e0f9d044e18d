//! Observes every critical section, and asserts mutual exclusion and token order.

use std::collections::BTreeMap;
use std::sync::Arc;

use tokio::time::Instant;

use crate::locks::Guard;
use crate::trace;

/// The part of a lock that one holder occupies.
#[derive(Clone, Copy, Debug)]
pub struct Share {
    pub permits: u32,
    pub limit: u32,
}

impl Share {
    fn is_exclusive(self) -> bool {
        self.permits == self.limit
    }
}

struct Holder {
    share: Share,
    guard: Arc<Guard>,
}

struct KeptHold {
    share: Share,
    until: Instant,
}

#[derive(Default)]
struct LockState {
    holders: Vec<Holder>,
    kept: Option<KeptHold>,
    highest_token: i64,
    highest_exclusive_token: i64,
    completed_writes: u64,
}

#[derive(Default)]
pub struct Checker {
    locks: BTreeMap<&'static str, LockState>,
    sections: u64,
    data_losses: u64,
}

impl Checker {
    pub fn begin_section(&mut self, name: &'static str, share: Share, guard: &Arc<Guard>) {
        trace(format_args!("begin {name}: {share:?} {guard:?}"));
        self.sections += 1;
        if !guard.is_held() {
            return; // an application would not start work under a lost guard
        }
        let lock = self.locks.entry(name).or_default();
        lock.holders.push(Holder {
            share,
            guard: guard.clone(),
        });

        let holders = lock.holders.iter().filter(|holder| holder.guard.is_held());
        let kept = lock.kept.iter().filter(|kept| kept.until > Instant::now());
        let shares: Vec<_> =
            holders.map(|holder| holder.share).chain(kept.map(|kept| kept.share)).collect();
        let used: u64 = shares.iter().map(|share| u64::from(share.permits)).sum();
        let limit = share.limit;
        assert!(
            used <= u64::from(limit) && shares.iter().all(|other| other.limit == limit),
            "conflict on {name}: {used} of {limit} permits are held by {shares:?}"
        );

        // Shared holders need only be ordered after exclusive ones.
        let token = guard.token();
        let previous = if share.is_exclusive() {
            lock.highest_token
        } else {
            lock.highest_exclusive_token
        };
        assert!(
            token > previous,
            "token {token} was acquired after {previous}"
        );
        lock.highest_token = lock.highest_token.max(token);
        if share.is_exclusive() {
            lock.highest_exclusive_token = token;
        }
    }

    /// Resumes a section after a downgrade or a transfer, which must have left no gap.
    pub fn continue_section(&mut self, name: &'static str, share: Share, guard: &Arc<Guard>) {
        let lock = self.locks.entry(name).or_default();
        assert!(
            !guard.is_held() || lock.highest_exclusive_token <= guard.token(),
            "a writer acquired {name} in a gap"
        );
        lock.holders.push(Holder {
            share,
            guard: guard.clone(),
        });
    }

    pub fn end_section(&mut self, name: &'static str, share: Share, guard: &Arc<Guard>) {
        let lock = self.locks.entry(name).or_default();
        if share.is_exclusive() && guard.is_held() {
            lock.completed_writes += 1;
        }
        lock.holders.retain(|holder| !Arc::ptr_eq(&holder.guard, guard));
    }

    pub fn record_kept_hold(&mut self, name: &'static str, share: Share, until: Instant) {
        self.locks.entry(name).or_default().kept = Some(KeptHold { share, until });
    }

    /// A kept hold has no holder that could reclaim it.
    pub fn on_data_lost(&mut self) {
        self.data_losses += 1;
        self.locks.values_mut().for_each(|lock| lock.kept = None);
    }

    pub fn data_losses(&self) -> u64 {
        self.data_losses
    }

    /// Serves as the version of the data that the lock protects.
    pub fn completed_writes(&self, name: &str) -> u64 {
        self.locks.get(name).map_or(0, |lock| lock.completed_writes)
    }

    /// Asserts that every critical section has ended, and returns their number.
    pub fn finish(&self) -> u64 {
        assert!(self.locks.values().all(|lock| lock.holders.is_empty()));
        self.sections
    }
}
