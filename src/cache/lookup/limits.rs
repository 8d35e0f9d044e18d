//! How long one lookup waits. The application did not ask for these waits, so each has a bound.

use std::time::Duration;

use tokio::time::{Instant, sleep_until};

use crate::cache::entries::options::Options;
use crate::engine::cache_timing::{MIN_SHARED_TIME, SLOW_LOAD};
use crate::engine::{CallStack, Session};
use crate::locks::lock::MAX_WAIT;

/// After this many loads whose result was of no use to it, a lookup no longer follows others.
const MAX_USELESS_LOADS: u8 = 2;

/// The deadline of one call, and the shorter limits within it. They apply to all its keys.
#[derive(Clone, Copy)]
pub struct LookupLimits {
    /// It is never reset, and only the caller's own loads postpone it.
    deadline: Instant,
    timeout: Duration,
    read_through_after: Option<Duration>,
    /// When the current wait for a read lock began. `read_through_after` counts from here.
    lock_wait_start: Instant,
    useless_loads: u8,
    has_started_over: bool,
}

/// What a lookup does when it has waited too long for its read lock.
pub enum GiveUp {
    ReadThrough,
    TimeOut,
}

impl LookupLimits {
    pub fn new(options: &Options, session: &Session) -> Self {
        let (now, timeout) = (Instant::now(), options.timeout(session).min(MAX_WAIT));
        Self {
            deadline: now + timeout,
            timeout,
            read_through_after: options.read_through_after,
            lock_wait_start: now,
            useless_loads: 0,
            has_started_over: false,
        }
    }

    pub fn without_read_through(self) -> Self {
        Self {
            read_through_after: None,
            ..self
        }
    }

    pub fn may_read_through(&self) -> bool {
        self.read_through_after.is_some()
    }

    pub fn read_through_at(&self) -> Option<Instant> {
        self.lock_wait_start.checked_add(self.read_through_after?)
    }

    pub fn deadline(&self) -> Instant {
        self.deadline
    }

    /// Records that the lookup has waited for a load until now, and not for a lock.
    pub fn on_load(&mut self) {
        self.lock_wait_start = Instant::now();
    }

    /// Records a load of the caller's own, which is not a wait for others.
    pub fn on_own_load(&mut self, started: Instant) {
        let length = started.elapsed();
        self.deadline += length;
        self.lock_wait_start += length;
    }

    /// Records that a flight has ended without a result for this lookup.
    pub fn start_over(&mut self) {
        self.has_started_over = true;
    }

    pub fn has_started_over(&self) -> bool {
        self.has_started_over
    }

    /// Records a load that has finished with a result which applies only to other callers.
    pub fn on_useless_load(&mut self) {
        self.useless_loads = self.useless_loads.saturating_add(1);
    }

    /// The callers of such a load share one more. If that is no better, they all load at once, since
    /// each further round would release only its leader.
    pub fn may_follow(&self) -> bool {
        self.useless_loads < MAX_USELESS_LOADS
    }

    /// Returns how long another caller's load may run before this one starts a load beside it.
    pub fn for_load(&self, has_read_lock: bool, is_first_load: bool) -> Duration {
        // A load without the lock is already what a caller that reads through would run instead.
        let read_through = self.read_through_after.filter(|_| has_read_lock);
        // The load may be among the waiters for the caller's lock, by way of another task or process.
        let cycle = CallStack::current().awaited_locks().next().map(|_| SLOW_LOAD);
        let shortest = if is_first_load {
            MIN_SHARED_TIME
        } else {
            SLOW_LOAD
        };
        // Half of the timeout leaves the second load time to finish.
        let bounds = read_through.into_iter().chain(cycle);
        bounds.fold(self.timeout / 2, Duration::min).max(shortest)
    }

    /// Completes when the wait for a read lock has reached the caller's limit or the deadline.
    pub async fn reached(&self) -> GiveUp {
        sleep_until(self.read_through_at().map_or(self.deadline, |at| at.min(self.deadline))).await;
        self.give_up()
    }

    pub fn give_up(&self) -> GiveUp {
        match self.may_read_through() {
            true => GiveUp::ReadThrough,
            false => GiveUp::TimeOut,
        }
    }
}
