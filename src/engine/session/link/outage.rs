//! Whether a lock's server is known to be unreachable, for the locks that fail fast.
//!
//! The backend's connections know that, and a cache that reads through asks them too. This adds no
//! timer and sends no request: it only tells callers when to ask again.
//!
//! A connection that has yet to be opened is no outage. A lazy client starts without any, and a
//! cluster's client as soon as one shard responds. So nothing counts as unreachable until the
//! handshake is complete, and a connection or a request has failed since. A handshake that is still
//! failing after `unavailable_after` is an outage too, as it would be for a client that is not lazy.

use tokio::sync::Notify;

use super::Link;
use crate::sync::atomic::{AtomicBool, Ordering::SeqCst};

#[derive(Default)]
pub(super) struct Outages {
    has_seen_failure: AtomicBool,
    changed: Notify,
}

impl Link {
    /// Returns whether the server that stores the lock `name` is known to be unreachable.
    pub fn is_unreachable(&self, name: &str) -> bool {
        self.outages.has_seen_failure.load(SeqCst) && !self.backend.is_reachable(name)
    }

    /// Completes when `condition` holds. It may depend only on [`is_unreachable`](Self::is_unreachable).
    pub async fn until(&self, condition: impl Fn() -> bool) {
        loop {
            let changed = self.outages.changed.notified();
            if condition() {
                return;
            }
            changed.await;
        }
    }

    /// Awaits `operation`, or returns `None` once the server of `name` is unreachable. The operation
    /// is polled at least once.
    pub async fn while_reachable<F: Future>(&self, name: &str, operation: F) -> Option<F::Output> {
        tokio::select! {
            biased;
            output = operation => Some(output),
            () = self.until(|| self.is_unreachable(name)) => None,
        }
    }

    pub(in crate::engine) fn on_disconnected(&self) {
        if self.has_connected() {
            self.set_has_seen_failure(true);
        }
    }

    pub(super) fn set_has_seen_failure(&self, has_seen_failure: bool) {
        self.outages.has_seen_failure.store(has_seen_failure, SeqCst);
        self.outages.changed.notify_waiters();
    }

    pub(in crate::engine) fn on_reconnected(&self) {
        self.outages.changed.notify_waiters();
    }

    /// A shard that has never been connected sends no event, and an event can be handled just before
    /// its connection reports the failure. A failed request makes up for both.
    pub(in crate::engine) fn on_failure(&self) {
        if !self.outages.has_seen_failure.load(SeqCst) || !self.backend.accepts_requests() {
            self.on_disconnected();
        }
    }
}
