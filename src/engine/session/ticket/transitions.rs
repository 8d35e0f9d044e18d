//! The transitions that the backend causes, through replies and events.
//!
//! Both can be delayed and reordered, so most transitions take `sent_at`, the time at which the
//! request was sent. The backend executed the request after that time, which makes it a safe start
//! for a lease and a way to recognize stale replies.

use tokio::time::Instant;

use super::state::{Lease, Phase, expiry};
use super::{EARLY_LOSSES, Ticket};
use crate::error::LossReason;
use crate::protocol::Grant;
use crate::sync::atomic::Ordering::SeqCst;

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
                lease.expires_at = lease.expires_at.max(expiry(sent_at, grant.lease));
                lease.fresh_until = now + self.request.lease / 3;
                state.needs_revalidation &= state.unconfirmed_at > Some(sent_at);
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

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::protocol::{HANDOFF_LEASE, Kind, Request};

    fn new_ticket() -> Ticket {
        let lease = Duration::from_secs(30);
        let request = Request::new("lock".into(), "client:1".into(), Kind::Exclusive, 1, lease);
        Ticket::new(request, 1, Instant::now)
    }

    #[test]
    fn event_before_the_grant_means_a_waiter_unless_the_ticket_was_queued() {
        for is_queued in [false, true] {
            let ticket = new_ticket();
            if is_queued {
                ticket.on_queued(Instant::now());
            }
            ticket.on_contended();
            let grant = Grant {
                token: 1,
                is_contended: false,
                lease: HANDOFF_LEASE,
            };
            ticket.on_granted(grant, Instant::now());
            assert_eq!(ticket.wanted_for().is_none(), is_queued);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn queued_reply_after_unused_handoff_resumes_waiting() {
        let ticket = new_ticket();
        ticket.on_handoff(Grant {
            token: 1,
            is_contended: false,
            lease: HANDOFF_LEASE,
        });
        tokio::time::advance(Duration::from_secs(4)).await;
        assert!(ticket.is_held());
        assert_eq!(ticket.begin_use(), None, "the remaining lease is too short");

        // The server has lost its data in the meantime.
        ticket.on_queued(Instant::now());
        assert!(ticket.is_waiting());
    }
}
