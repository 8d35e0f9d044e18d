//! The transitions that the client causes: using a hold, limiting it, and ending it.

use std::time::Duration;

use super::state::{Phase, User};
use super::{EARLY_LOSSES, Ticket};
use crate::sync::atomic::Ordering::SeqCst;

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

    /// Records that a guard has moved to another task.
    pub fn move_to(&self, user: User) {
        self.modify(|state| state.user = state.user.and(Some(user)));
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
