//! The settings of one handle to a cache, and the limits and ages that follow from them.

use std::time::Duration;

use tokio::time::Instant;

use super::store::{DEFAULT_MAX_AGE, Entry};
use crate::engine::{Session, Validity, cache_timing};
use crate::locks::Lock;
use crate::protocol::Feature;

/// The settings of one handle.
#[derive(Clone, Copy, Default)]
pub struct Options {
    pub lease: Option<Duration>,
    pub max_age: Option<Duration>,
    /// By the clock that leases are measured with.
    pub loaded_after: Option<Instant>,
    pub refresh_after: Option<Duration>,
    pub read_through_after: Option<Duration>,
}

impl Options {
    /// Accepts a value of any age, as another handle may.
    pub fn any_age() -> Self {
        Self {
            max_age: Some(Duration::MAX),
            ..Self::default()
        }
    }

    /// Returns the age at which a value expires. The default counts from the time of a refresh, which
    /// could otherwise never be due.
    #[inline]
    pub fn age_limit(&self) -> Duration {
        let default = || self.refresh_after.unwrap_or_default().saturating_add(DEFAULT_MAX_AGE);
        self.max_age.unwrap_or_else(default)
    }

    pub fn apply(&self, lock: Lock) -> Lock {
        match self.lease {
            Some(length) => lock.lease(length),
            None => lock,
        }
    }

    /// Returns the lease that the application has chosen, for this cache or else for its client.
    pub fn chosen_lease(&self, session: &Session) -> Duration {
        self.lease.unwrap_or(session.config.lease)
    }

    /// Returns for how long the cache's holds outlast a crash. The default is short, since losing one
    /// only costs a request or a load.
    pub fn hold_lease(&self, session: &Session) -> Duration {
        match self.lease {
            None if session.capabilities().supports(Feature::PerLockLeases) => {
                cache_timing::default_lease(session.config.lease)
            }
            _ => self.chosen_lease(session),
        }
    }

    /// Returns for how long a load may block a writer.
    pub fn load_limit(&self, session: &Session) -> Duration {
        match self.read_through_after {
            Some(_) => cache_timing::read_through_load_limit(self.hold_lease(session)),
            None => cache_timing::load_limit(self.chosen_lease(session)),
        }
    }

    /// Returns for how long a call waits for other callers and clients.
    pub fn timeout(&self, session: &Session) -> Duration {
        cache_timing::lookup_timeout(self.chosen_lease(session))
    }

    /// Tightens `loaded_after`. `instant` is by tokio's clock, which falls behind during a suspend.
    pub fn require_load_after(&mut self, instant: Instant, session: &Session) {
        // In this order, a delay between the two readings can only make the bound stricter.
        let (now, lease_now) = (Instant::now(), session.backend.clock()());
        let bound = match lease_now.checked_duration_since(now) {
            Some(ahead) => instant.checked_add(ahead),
            None => instant.checked_sub(now - lease_now),
        };
        self.loaded_after = self.loaded_after.max(bound.or(Some(instant)));
    }

    /// Returns whether `loaded_after` rules out a load. One in the same tick may have come first.
    #[inline]
    pub fn is_too_early(&self, loaded_at: Instant) -> bool {
        self.loaded_after.is_some_and(|bound| loaded_at <= bound)
    }

    /// Returns how much longer `entry` is young enough.
    pub fn time_left<T>(&self, entry: &Entry<T>) -> Duration {
        if self.is_too_early(entry.loaded_at) {
            return Duration::ZERO;
        }
        self.age_limit().saturating_sub(entry.read.ticket.now() - entry.loaded_at)
    }

    pub fn validity<T>(&self, entry: &Entry<T>) -> Validity {
        self.validity_at(entry, entry.read.ticket.now())
    }

    /// Returns whether a hit on `entry` should start a refresh.
    pub fn is_due<T>(&self, entry: &Entry<T>, now: Instant) -> bool {
        self.refresh_after.is_some_and(|limit| {
            let age = now - entry.loaded_at;
            age >= limit && entry.backoff.is_over(age)
        })
    }

    #[inline]
    fn is_expired<T>(&self, entry: &Entry<T>, now: Instant) -> bool {
        (self.max_age.is_some() || now >= entry.young_until)
            && now - entry.loaded_at >= self.age_limit()
    }

    #[inline]
    pub fn validity_at<T>(&self, entry: &Entry<T>, now: Instant) -> Validity {
        match entry.read.ticket.validity_at(now) {
            Validity::Invalid => Validity::Invalid,
            _ if self.is_expired(entry, now) => Validity::Invalid,
            _ if self.is_too_early(entry.loaded_at) => Validity::Invalid,
            _ if !entry.generation.is_current_at(now) => Validity::Lapsed,
            validity => validity,
        }
    }
}
