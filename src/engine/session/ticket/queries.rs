//! Reading a ticket's state, and waiting for it to change.

use std::time::Duration;

use futures_util::future::OptionFuture;
use tokio::time::{Instant, sleep};

use super::Ticket;
use super::state::{Lease, TicketState, User};
use crate::error::LossReason;
use crate::protocol::{Claim, Request};
use crate::sync::MutexExt;

/// Whether a hold in the background can be relied on without a request.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Validity {
    Valid,
    /// The connection was lost, so a renewal must decide.
    Unconfirmed,
    /// Its volume lease has ended. The hold is never trusted again, but is kept until a writer waits.
    Lapsed,
    Invalid,
}

impl Ticket {
    /// Reads the clock that leases are measured with.
    pub fn now(&self) -> Instant {
        (self.clock)()
    }

    /// Returns the grant's fencing token.
    pub fn token(&self) -> Option<i64> {
        self.state.lock_unpoisoned().lease().map(|lease| lease.grant.token)
    }

    /// Returns how long the hold lasts without another renewal.
    pub fn remaining(&self) -> Duration {
        let own = self.state.lock_unpoisoned().remaining(self.now());
        self.volume().map_or(own, |volume| own.min(volume.remaining()))
    }

    /// Returns the rest of the hold's own lease, whatever its `max_hold` and its volume lease.
    pub fn lease_left(&self) -> Duration {
        let state = self.state.lock_unpoisoned();
        state.lease().map_or(Duration::ZERO, |lease| lease.expires_at - self.now())
    }

    /// Returns what restores the hold after a loss of data, unless nothing relies on it any longer.
    pub fn claim(&self) -> Option<Claim> {
        let token = self.token().filter(|_| self.is_in_use() && self.is_held())?;
        Some(Claim {
            request: Request {
                permits: self.permits(),
                lease: self.current_lease(),
                ..self.request.clone()
            },
            token: token.max(self.last_token()),
            age: self.held_for(),
        })
    }

    /// Returns whether the backend may have lacked the ticket at some time, as after a loss of data.
    pub fn was_ever_forgotten(&self) -> bool {
        self.state.lock_unpoisoned().not_held_at.is_some()
    }

    pub fn round_trip(&self) -> Duration {
        self.state.lock_unpoisoned().round_trip
    }

    pub fn held_for(&self) -> Duration {
        self.state.lock_unpoisoned().held_for(self.now())
    }

    pub fn is_waiting(&self) -> bool {
        self.state.lock_unpoisoned().is_waiting()
    }

    pub fn is_held(&self) -> bool {
        self.has_own_lease() && self.volume().is_none_or(Self::has_own_lease)
    }

    pub(super) fn has_own_lease(&self) -> bool {
        // Shared readers contend for the mutex, so read the clock outside it. Only a negative result,
        // which is final, has to be ordered with a concurrent renewal.
        let lease_end = self.state.lock_unpoisoned().held_until();
        lease_end.is_some_and(|end| self.now() < end)
            || self.state.lock_unpoisoned().is_held(self.now())
    }

    pub fn is_ended(&self) -> bool {
        self.state.lock_unpoisoned().is_ended()
    }

    pub fn is_in_use(&self) -> bool {
        let state = self.state.lock_unpoisoned();
        state.user.is_some() && !state.is_ended()
    }

    /// Returns whether a task or thread uses the hold, or did when the ticket ended.
    pub fn has_guard(&self) -> bool {
        let user = self.state.lock_unpoisoned().user;
        matches!(user, Some(User::Task(_) | User::Thread(_)))
    }

    pub fn is_background(&self) -> bool {
        let state = self.state.lock_unpoisoned();
        state.is_background() && !state.is_ended()
    }

    pub fn loss_reason(&self) -> Option<LossReason> {
        let lapse = self.has_lapsed().then_some(LossReason::Expired);
        let state = self.state.lock_unpoisoned();
        state.loss.or(state.undetected_loss(self.now())).or(lapse)
    }

    pub fn validity(&self) -> Validity {
        self.validity_at(self.now())
    }

    pub fn validity_at(&self, now: Instant) -> Validity {
        let state = self.state.lock_unpoisoned();
        if state.is_contended || !state.is_held(now) {
            Validity::Invalid
        } else if self.volume().is_some_and(|volume| !volume.is_held_at(now)) {
            Validity::Lapsed
        } else if state.needs_revalidation {
            Validity::Unconfirmed
        } else {
            Validity::Valid
        }
    }

    /// Returns whether the connection was lost, and no renewal has confirmed the hold since.
    pub fn needs_revalidation(&self) -> bool {
        self.state.lock_unpoisoned().needs_revalidation
    }

    /// Returns whether the hold is in the background, and has to be released for a waiter.
    pub fn must_yield(&self) -> bool {
        let state = self.state.lock_unpoisoned();
        state.is_background()
            && state.is_contended
            && !state.is_ended()
            && self.cache_hold().is_some()
    }

    /// Returns what the hold is in use for, while it is held.
    pub fn user(&self) -> Option<User> {
        let state = self.state.lock_unpoisoned();
        state.user.filter(|_| state.is_held(self.now()))
    }

    /// Returns whether the ticket's current grant arrived after `time`.
    pub fn was_granted_after(&self, time: Instant) -> bool {
        self.state
            .lock_unpoisoned()
            .lease()
            .is_some_and(|lease| lease.acquired_at > time)
    }

    pub fn is_contended(&self) -> bool {
        self.state.lock_unpoisoned().is_contended
    }

    /// Returns for how long another ticket has been known to wait for this hold.
    pub fn wanted_for(&self) -> Option<Duration> {
        Some(self.now() - self.state.lock_unpoisoned().wanted_at?)
    }

    /// Returns whether another task of this client may join or take over the hold.
    pub fn is_shareable(&self) -> bool {
        // Every shared reader gets here, so read the clock outside the mutex.
        let now = self.now();
        let state = self.state.lock_unpoisoned();
        state.is_shareable(now) && state.is_recently_confirmed(now)
    }

    /// Returns whether the hold still runs on a handoff lease, or another shortened one.
    pub fn has_short_lease(&self) -> bool {
        let state = self.state.lock_unpoisoned();
        state
            .lease()
            .is_some_and(|it| it.grant.lease < self.request.lease || self.ends_early(it))
    }

    /// Returns whether no renewal has yet extended a [short lease](Self::has_short_lease).
    pub fn lacks_full_lease(&self) -> bool {
        self.state.lock_unpoisoned().lease().is_some_and(|lease| self.ends_early(lease))
    }

    fn ends_early(&self, lease: &Lease) -> bool {
        lease.expires_at - lease.acquired_at < self.request.lease * 2 / 3
    }

    /// Returns whether the backend may have lost the ticket after `sent_at`.
    pub fn is_unconfirmed_since(&self, sent_at: Instant) -> bool {
        self.state.lock_unpoisoned().unconfirmed_at > Some(sent_at)
    }

    /// Returns how soon the hold is due for renewal, if it is in use. That is normally when a third of
    /// a full lease has elapsed.
    pub fn time_to_renewal(&self) -> Option<Duration> {
        let state = self.state.lock_unpoisoned();
        let lease = state.user.and(state.lease())?;
        Some((lease.expires_at - self.now()).saturating_sub(self.renewal_threshold(&state)))
    }

    /// Returns when a cached hold is due for renewal. Until then, only an event can change it.
    pub fn idle_until(&self) -> Option<Instant> {
        self.cache_hold()?;
        let state = self.state.lock_unpoisoned();
        let lease = state.lease().filter(|_| state.is_background())?;
        lease.expires_at.checked_sub(self.renewal_threshold(&state))
    }

    /// Returns whether the hold ran out while in use, and has not been released yet.
    pub fn is_overdue(&self) -> bool {
        let loss = self.state.lock_unpoisoned().undetected_loss(self.now());
        loss.is_some() || self.is_unclaimed()
    }

    /// Completes when the ticket stops waiting, or must repeat its request.
    pub async fn woken(&self) {
        self.wait_for(|state| !state.is_waiting() || state.recheck_requested_at.is_some())
            .await;
    }

    /// Completes when another ticket waits for the lock, or this one is pinned or has ended.
    pub async fn unfit_to_retain(&self) {
        self.wait_for(|state| state.is_contended || state.is_pinned || state.is_ended())
            .await;
    }

    /// Completes when the backend has reported a waiter.
    pub async fn wanted(&self) {
        self.wait_for(|state| state.wanted_at.is_some()).await;
    }

    /// Completes when the lock is no longer held.
    pub async fn lost(&self) {
        loop {
            let changed = self.changed.notified();
            let volume_changed = OptionFuture::from(self.volume().map(|it| it.changed.notified()));
            let remaining = self.remaining();
            if remaining.is_zero() {
                return;
            }
            tokio::select! {
                biased;
                () = changed => {}
                Some(()) = volume_changed => {}
                () = sleep(remaining) => {}
            }
        }
    }

    /// Completes when the hold is contended, has ended or needs revalidation.
    pub async fn invalidated(&self) {
        self.wait_for(|state| state.is_contended || state.is_ended() || state.needs_revalidation)
            .await;
    }

    async fn wait_for(&self, condition: impl Fn(&TicketState) -> bool) {
        loop {
            // Created before the check, so that no notification is missed.
            let changed = self.changed.notified();
            if condition(&self.state.lock_unpoisoned()) {
                return;
            }
            changed.await;
        }
    }
}
