//! The fields of a ticket that change without its mutex.
//!
//! Each is independent of the others and of the [`TicketState`](super::state::TicketState), so all
//! accesses are relaxed. The [module's table](super) says who changes which.

use super::Ticket;
use crate::sync::atomic::{AtomicBool, AtomicI64, AtomicU32, Ordering::Relaxed};

#[derive(Default, Debug)]
pub(super) struct Atomics {
    last_token: AtomicI64,
    permits: AtomicU32,
    releases_sent: AtomicU32,
    is_renewing: AtomicBool,
    is_relaxed: AtomicBool,
    was_revoked: AtomicBool,
    was_wanted: AtomicBool,
    keep_requested: AtomicBool,
    must_expire: AtomicBool,
    has_outlasted_work: AtomicBool,
}

impl Atomics {
    pub fn new(permits: u32) -> Self {
        Self {
            permits: AtomicU32::new(permits),
            ..Self::default()
        }
    }

    pub fn raise_token(&self, token: i64) {
        self.last_token.fetch_max(token, Relaxed);
    }

    pub fn shrink_to(&self, permits: u32) {
        let previous = self.permits.swap(permits, Relaxed);
        debug_assert!(permits <= previous, "a hold never gains permits");
    }

    pub fn leave_to_expire(&self) {
        self.must_expire.store(true, Relaxed);
    }
}

impl Ticket {
    /// Returns the highest fencing token that a task was given, or zero.
    pub fn last_token(&self) -> i64 {
        self.atomics.last_token.load(Relaxed)
    }

    /// Returns whether any task has acquired the lock with this ticket.
    pub fn was_used(&self) -> bool {
        self.last_token() > 0
    }

    /// Returns the next task's token: that of the grant, or the one after its predecessor's. The
    /// caller has the ticket to itself, so nothing raises the token concurrently.
    pub(in crate::engine) fn issue_token(&self, granted: i64) -> i64 {
        let token = granted.max(self.last_token() + 1);
        self.atomics.last_token.store(token, Relaxed);
        token
    }

    /// Returns the requested number of permits, less those of any partial release.
    pub fn permits(&self) -> u32 {
        self.atomics.permits.load(Relaxed)
    }

    /// Counts a release. Its retries do not count.
    pub(in crate::engine) fn on_release_sent(&self) {
        self.atomics.releases_sent.fetch_add(1, Relaxed);
    }

    pub fn is_release_sent(&self) -> bool {
        self.atomics.releases_sent.load(Relaxed) > 0
    }

    /// Returns whether the ticket waits for the outcome of a `Finish`. Every other release ends it.
    pub fn is_finishing(&self) -> bool {
        self.is_release_sent() && !self.is_ended()
    }

    /// The backend has granted a reclaim that was sent while the ticket was finishing.
    pub(in crate::engine::session) fn on_outlasted_work(&self) {
        self.atomics.has_outlasted_work.store(true, Relaxed);
    }

    pub(in crate::engine) fn has_outlasted_work(&self) -> bool {
        self.atomics.has_outlasted_work.load(Relaxed)
    }

    /// Returns whether independent releases were sent, such as those of a guard and of `close`.
    pub fn has_racing_releases(&self) -> bool {
        self.atomics.releases_sent.load(Relaxed) > 1
    }

    /// Returns `false` if the watchdog is still waiting for the reply to its previous renewal.
    pub(in crate::engine) fn begin_renewal(&self) -> bool {
        !self.atomics.is_renewing.swap(true, Relaxed)
    }

    pub(in crate::engine::session) fn end_renewal(&self) {
        self.atomics.is_renewing.store(false, Relaxed);
    }

    /// Records whether the request that is about to be sent announces a long recheck interval.
    pub(in crate::engine) fn announce_relaxed(&self, is_relaxed: bool) {
        self.atomics.is_relaxed.store(is_relaxed, Relaxed);
    }

    pub fn is_relaxed(&self) -> bool {
        self.atomics.is_relaxed.load(Relaxed)
    }

    /// Records that the backend has reported dropping the ticket. The report may be stale.
    pub(in crate::engine::session) fn on_revoked(&self) {
        self.atomics.was_revoked.store(true, Relaxed);
        self.mark_unconfirmed();
    }

    pub fn was_revoked(&self) -> bool {
        self.atomics.was_revoked.load(Relaxed)
    }

    pub(super) fn on_wanted(&self) {
        self.atomics.was_wanted.store(true, Relaxed);
    }

    /// For a waiter, returns whether the backend has asked it for a sign of life, as the head.
    pub fn was_wanted(&self) -> bool {
        self.atomics.was_wanted.load(Relaxed)
    }

    /// Ends the ticket ahead of a `Keep` or `Detach` request, so that no other task takes it over
    /// whatever the reply is. Returns whether it was held.
    pub(in crate::engine) fn begin_keep(&self) -> bool {
        self.atomics.keep_requested.store(true, Relaxed);
        self.end()
    }

    /// Returns whether the hold may outlive its lease, because a `Keep` or `Detach` was sent.
    pub fn may_be_kept(&self) -> bool {
        self.atomics.keep_requested.load(Relaxed)
    }

    /// Returns whether a release is ruled out. See [`PinnedTicket::leave_to_expire`](super::PinnedTicket::leave_to_expire).
    pub fn must_expire(&self) -> bool {
        self.atomics.must_expire.load(Relaxed)
    }
}
