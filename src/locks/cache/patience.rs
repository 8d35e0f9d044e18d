//! How long one lookup waits. The application did not ask for these waits, so each has a bound.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, sleep_until};

use super::core::Options;
use crate::engine::{Frames, Session};
use crate::error::LockError;
use crate::telemetry;

/// How long a lookup waits for its read lock, or for another caller's load. It must outlast the
/// lease of a crashed writer, so it is two leases if that is longer.
const TIMEOUT: Duration = Duration::from_secs(120);

/// How long a lookup waits for its read lock while others wait for a lock of its caller. The writer
/// in its way may be one of them, in another process, so the cycle cannot be observed.
const DEADLOCK_TIMEOUT: Duration = Duration::from_secs(5);

/// The checks for that have a random phase, so that usually only one lookup of a cycle fails.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// However short `read_through_after` is, a load is shared for this long.
const MIN_LOAD_TIME: Duration = Duration::from_secs(1);

pub struct Patience {
    lock: Arc<str>,
    since: Instant,
    read_through_after: Option<Duration>,
    timeout: Duration,
    deadlock_timeout: Duration,
}

/// What a lookup does when it has waited too long for its read lock.
pub enum GiveUp {
    ReadThrough,
    Fail(LockError),
}

/// Returns the limit on a wait for another client's lock.
pub fn timeout(options: &Options, session: &Session) -> Duration {
    TIMEOUT.max(options.lease.unwrap_or(session.config.lease).saturating_mul(2))
}

impl Patience {
    pub fn new(lock: Arc<str>, options: &Options, session: &Session) -> Self {
        Self {
            lock,
            since: Instant::now(),
            read_through_after: options.read_through_after,
            timeout: timeout(options, session),
            deadlock_timeout: DEADLOCK_TIMEOUT + CHECK_INTERVAL.mul_f64(fastrand::f64()),
        }
    }

    pub fn forbid_read_through(&mut self) {
        self.read_through_after = None;
    }

    pub fn may_read_through(&self) -> bool {
        self.read_through_after.is_some()
    }

    pub fn read_through_at(&self) -> Option<Instant> {
        self.since.checked_add(self.read_through_after?)
    }

    /// The time spent waiting for another caller's load does not count as a wait for the lock.
    pub fn restart(&mut self) {
        self.since = Instant::now();
    }

    /// Returns how long another caller's load may run before this one starts a load beside it.
    pub fn for_load(&self, has_read_lock: bool) -> Duration {
        let limit = match self.read_through_after {
            // A load without the lock is already what this caller would run instead.
            Some(limit) if has_read_lock => limit.max(MIN_LOAD_TIME).min(self.timeout),
            _ => self.timeout,
        };
        // The load may be among the waiters for the caller's lock, by way of another task or process.
        match Frames::current().awaited_lock() {
            Some(_) => limit.min(self.deadlock_timeout),
            None => limit,
        }
    }

    /// Returns what to do if the wait for the read lock has lasted too long.
    pub fn check(&self) -> Option<GiveUp> {
        let waited = self.since.elapsed();
        if self.read_through_after.is_some_and(|limit| waited >= limit) {
            return Some(GiveUp::ReadThrough);
        }
        if waited < self.deadlock_timeout {
            return None;
        }
        let callers = Frames::current();
        let awaited = callers.awaited_lock();
        if awaited.is_none() && waited < self.timeout {
            return None;
        }
        if self.may_read_through() {
            return Some(GiveUp::ReadThrough);
        }
        if let Some(held) = awaited {
            telemetry::lookup_gave_way(&self.lock, held);
        }
        let lock = self.lock.to_string();
        Some(GiveUp::Fail(LockError::TimedOut { lock }))
    }

    /// Returns when [`check`](Self::check) may next have a result.
    pub fn next_check(&self) -> Instant {
        let (now, first) = (Instant::now(), self.since + self.deadlock_timeout);
        let next = if now < first {
            first
        } else {
            now + CHECK_INTERVAL
        };
        let end = self.since.checked_add(self.timeout).filter(|end| now < *end);
        let next = end.map_or(next, |end| end.min(next));
        let read_through_at = self.read_through_at().filter(|at| *at < next);
        read_through_at.unwrap_or(next)
    }

    pub async fn exhausted(&self) -> GiveUp {
        loop {
            if let Some(give_up) = self.check() {
                return give_up;
            }
            sleep_until(self.next_check()).await;
        }
    }
}
