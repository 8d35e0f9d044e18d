//! The transitions between a ticket's [phases](super#phases).
//!
//! The backend causes some, through replies and events, and the client the others, by using the hold and
//! ending it. Replies and events can be delayed and reordered, so most of their transitions take
//! `sent_at`, the time at which the request was sent. The backend executed the request after that time,
//! which makes it a safe start for a lease and a way to recognize stale replies.

use std::time::Duration;

use tokio::time::Instant;

use super::state::{Fallback, Lease, Phase, TicketState, User, expiry};
use super::{EARLY_LOSSES, Ticket};
use crate::error::LossReason;
use crate::protocol::{Grant, LostWrites};
use crate::sync::atomic::Ordering::SeqCst;

/// What the backend causes.
impl Ticket {
    pub fn on_queued(&self, sent_at: Instant) {
        self.update_silently(|state, now| {
            let is_held = state.is_held(now);
            state.recheck_requested_at.take_if(|at| *at <= sent_at);
            match &mut state.phase {
                // Advance the lease start only if the reply came before a handoff lease could have
                // expired. Otherwise the event of an expired handoff may still arrive, and look fresh.
                Phase::Waiting { lease_start }
                    if now
                        < expiry(
                            *lease_start,
                            self.request.waiter_timeout.min(self.request.lease),
                        ) =>
                {
                    *lease_start = sent_at;
                }
                // Keep the old lease start, since the next handoff event may be a stale one too.
                Phase::Held(lease) if !is_held || lease.ignore_replies_before < sent_at => {
                    let lease_start =
                        lease.expires_at.checked_sub(lease.grant.lease).unwrap_or(lease.expires_at);
                    state.phase = Phase::Waiting { lease_start };
                }
                _ => {}
            }
            state.was_queued = true;
            state.round_trip = now - sent_at;
            if state.is_waiting() {
                state.wanted_at = None;
            }
        });
    }

    pub fn on_handoff(&self, grant: Grant) {
        self.update(|state, now| {
            let Phase::Waiting { lease_start } = state.phase else {
                return;
            };
            let expires_at = expiry(lease_start, grant.lease);
            if expires_at - now < self.request.handoff_lease() / 2 {
                // Too little is left to ride out a stall, so request the full lease first.
                state.recheck_requested_at = Some(now);
            } else {
                state.hold(Lease {
                    grant,
                    ignore_replies_before: now,
                    acquired_at: now,
                    fresh_until: now + self.request.lease / 3,
                    expires_at,
                    fallback: Fallback::Nothing,
                });
            }
        });
    }

    pub fn on_granted(&self, mut grant: Grant, sent_at: Instant) {
        self.update(|state, now| {
            self.shorten_if_prompt(state, &mut grant, sent_at, now);
            state.round_trip = now - sent_at;
            if !state.is_ended() && state.not_held_at <= Some(sent_at) {
                state.hold(Lease {
                    grant,
                    ignore_replies_before: sent_at,
                    acquired_at: now,
                    fresh_until: now + self.request.lease / 3,
                    expires_at: expiry(sent_at, grant.lease),
                    fallback: Fallback::Nothing,
                });
            }
        });
    }

    pub fn on_renewed(&self, mut grant: Grant, sent_at: Instant) {
        self.update(|state, now| {
            self.shorten_if_prompt(state, &mut grant, sent_at, now);
            if grant.is_contended {
                state.mark_wanted(now);
            }
            if state.is_held(now)
                && let Phase::Held(lease) = &mut state.phase
            {
                lease.fallback = Fallback::Earlier {
                    fresh_until: lease.fresh_until,
                    expires_at: lease.expires_at,
                };
                lease.expires_at = lease.expires_at.max(expiry(sent_at, grant.lease));
                lease.fresh_until = now + self.request.lease / 3;
                state.needs_revalidation &= state.unconfirmed_at > Some(sent_at);
            }
        });
    }

    /// The backend has the hold, but it must not outlast its current lease.
    pub fn on_renewed_in_vain(&self, grant: Grant, sent_at: Instant) {
        let lease = Duration::ZERO;
        self.on_renewed(Grant { lease, ..grant }, sent_at);
        self.update(|state, now| {
            if state.is_held(now)
                && let Phase::Held(lease) = &mut state.phase
            {
                lease.fallback = Fallback::Taken;
            }
        });
    }

    pub fn on_not_held(&self, sent_at: Instant) {
        // The ticket's own `Finish` may have removed the hold.
        if self.is_finishing() {
            return;
        }
        let loss = self.update(|state, _| {
            state.not_held_at = state.not_held_at.max(Some(sent_at));
            match &mut state.phase {
                Phase::Held(lease) if lease.ignore_replies_before <= sent_at => {
                    lease.expires_at = sent_at
                }
                _ => return None,
            }
            state.user.is_some().then(|| {
                state.phase = Phase::Ended;
                EARLY_LOSSES.fetch_add(1, SeqCst);
                *state.loss.insert(LossReason::Forgotten)
            })
        });
        if let Some(reason) = loss {
            self.report_loss(reason);
            self.notify_observer();
        }
    }

    /// Takes back the grant and the renewals that a new primary could lack. The hold then lasts as long
    /// as the lease that the replicas have, or ends at once.
    pub fn fall_back(&self, lost: LostWrites) {
        // Its work has ended in time, and the backend tells whether it had the hold.
        if self.is_finishing() {
            return;
        }
        self.update(|state, now| {
            let is_held = state.is_held(now);
            let lease = match &mut state.phase {
                Phase::Held(lease) if is_held => lease,
                // Its grant may have arrived, for a future that has yet to be polled.
                Phase::Waiting { .. } => return state.reject_earlier_grants(now),
                _ => return,
            };
            // `lost` is measured with tokio's clock.
            let is_lost = |fresh_until: Instant| {
                let age = now + self.request.lease / 3 - fresh_until;
                Instant::now().checked_sub(age).is_none_or(|arrival| lost.includes(arrival))
            };
            if !is_lost(lease.fresh_until) {
                return;
            }
            (lease.fresh_until, lease.expires_at) = match lease.fallback {
                Fallback::Earlier {
                    fresh_until,
                    expires_at,
                } if !is_lost(fresh_until) => (fresh_until, expires_at.min(lease.expires_at)),
                _ => (now, now),
            };
            lease.fallback = Fallback::Taken;
            EARLY_LOSSES.fetch_add(1, SeqCst);
        });
    }

    /// The backend had the hold until its `Finish`, so a lease that has ended since is no loss.
    pub fn on_finished(&self) {
        self.update(|state, _| state.phase = Phase::Ended);
    }

    pub fn on_recheck(&self) {
        self.update(|state, now| state.recheck_requested_at = Some(now));
    }

    pub fn on_contended(&self) {
        self.on_wanted();
        self.update(|state, now| {
            state.mark_wanted(now);
            // The backend is checking that the head is alive, and the next recheck would be too late.
            if state.is_waiting() && self.is_relaxed() {
                state.recheck_requested_at = Some(now);
            }
        });
    }

    /// Contention can no longer be observed, so stop sharing the hold. One that is in the background
    /// is not marked as contended, because that is final. It waits for a renewal to confirm it instead.
    pub fn on_disconnected(&self) {
        self.update(|state, now| {
            if self.is_for_cache() {
                state.unconfirmed_at = Some(now);
                state.needs_revalidation = true;
            }
            state.is_contended |= !state.is_background();
        });
    }

    /// The server may have lost its data. Only a hold that is in use by now can be reclaimed, so any
    /// other grant has to be requested again, even one whose reply has yet to be applied.
    pub fn on_data_lost(&self) {
        self.update_silently(TicketState::reject_earlier_grants);
        // The next grant of a waiter says whether it is contended.
        if !self.is_waiting() {
            self.on_disconnected();
        }
        self.mark_unconfirmed();
    }

    /// Records that the backend may have lost the ticket. An idle hold must be requested again.
    pub fn mark_unconfirmed(&self) {
        self.update(|state, now| {
            state.unconfirmed_at = Some(now);
            state.needs_revalidation = self.is_for_cache();
            if state.user.is_none()
                && let Phase::Held(lease) = &mut state.phase
            {
                lease.expires_at = now;
            }
        });
    }
}

/// What the client causes: using a hold, limiting it, and ending it.
impl Ticket {
    /// Marks the hold as used by the current task, and returns the grant's fencing token.
    ///
    /// Returns `None` if the lock is not held, could expire before the watchdog renews it, or has
    /// not been confirmed recently.
    pub fn begin_use(&self) -> Option<i64> {
        self.modify(|state| {
            let token = state.lease()?.grant.token;
            let now = self.now();
            let is_usable = state.is_recently_confirmed(now)
                && state.remaining(now) > self.request.handoff_lease() / 3;
            is_usable.then(|| {
                state.user = Some(User::current());
                token
            })
        })
    }

    /// Marks the hold as idle. Returns whether another task may take over the ticket.
    pub fn end_use(&self) -> bool {
        let mut loss = None;
        let is_reusable = self.update_silently(|state, now| {
            loss = state.undetected_loss(now);
            match state.user.take() {
                Some(_) => state.is_shareable(now),
                None => !state.is_ended(),
            }
        });
        if let Some(reason) = loss {
            self.report_loss(reason);
        }
        is_reusable
    }

    /// Marks the hold as idle if another task may take it over, and returns whether it did.
    ///
    /// Any other hold stays in use until its release. A reconnect expires an idle hold, which its
    /// last user would then take for a loss.
    pub fn try_hand_off(&self) -> bool {
        self.update_silently(|state, now| {
            let is_shareable = state.is_shareable(now);
            if is_shareable {
                state.user = None;
            }
            is_shareable
        })
    }

    /// Transfers the hold from its task to the client itself. Returns `false` if it is already contended.
    pub fn move_to_background(&self) -> bool {
        self.update_silently(|state, _| {
            state.user = Some(User::Background);
            !state.is_contended
        })
    }

    /// Ends the hold after `limit`, regardless of renewals.
    pub fn set_deadline(&self, limit: Duration) {
        self.update(|state, now| state.deadline = now.checked_add(limit));
    }

    pub fn clear_deadline(&self) {
        self.update(|state, _| state.deadline = None);
    }

    /// Ends the ticket. Returns whether a task acquired the lock with it, and it was still held.
    pub fn end(&self) -> bool {
        let (mut loss, mut was_background) = (None, false);
        let was_held = self.update(|state, now| {
            was_background = state.is_background() && !state.is_ended();
            loss = state.undetected_loss(now);
            state.loss = state.loss.or(loss);
            let was_held = state.is_held(now);
            state.phase = Phase::Ended;
            was_held
        });
        if let Some(reason) = loss {
            self.report_loss(reason);
        }
        if was_background {
            self.notify_observer();
        }
        if self.is_volume() {
            // The guards that it covers have ended too.
            EARLY_LOSSES.fetch_add(1, SeqCst);
        }
        was_held && self.was_used()
    }

    /// Ends the ticket, although a task may still be using it.
    pub fn abandon(&self) {
        self.end();
        EARLY_LOSSES.fetch_add(1, SeqCst);
    }
}
