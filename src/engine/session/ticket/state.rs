//! The mutable state of a ticket, and lease arithmetic.

use std::thread::{self, ThreadId};
use std::time::Duration;

use tokio::task;
use tokio::time::Instant;

use crate::error::LossReason;
use crate::protocol::{Grant, LOCAL_HANDOFF_WINDOW};

#[derive(Clone, Copy, Debug)]
pub struct TicketState {
    pub phase: Phase,
    /// Another ticket is waiting. Not part of `Phase::Held`, because the event can overtake the grant.
    pub is_contended: bool,
    /// When the backend first reported a waiter behind the hold. A disconnect sets only `is_contended`.
    pub wanted_at: Option<Instant>,
    /// Some request has been answered with `Queued`.
    pub was_queued: bool,
    /// The hold must not pass to another task.
    pub is_pinned: bool,
    /// The task that is using the hold. `None` while the hold is idle.
    pub user: Option<User>,
    /// When the hold ends regardless of renewals.
    pub deadline: Option<Instant>,
    /// When the backend last told this waiter to repeat its request.
    pub recheck_requested_at: Option<Instant>,
    /// When the backend last may have lost its data or failed over.
    pub unconfirmed_at: Option<Instant>,
    /// When the latest request that got `NotHeld` was sent, or the server lost its data. Grants to
    /// earlier requests are stale.
    pub not_held_at: Option<Instant>,
    /// The hold must not be relied on until a renewal sent after `unconfirmed_at` succeeds.
    pub needs_revalidation: bool,
    /// A volume lease that was acquired for longer than usual is back to its usual length.
    pub is_shortened: bool,
    pub loss: Option<LossReason>,
    /// How long the latest acquiring request took.
    pub round_trip: Duration,
}

#[derive(Clone, Copy, Debug)]
pub enum Phase {
    Waiting {
        /// No grant precedes this time, so a handoff lease is measured from it.
        lease_start: Instant,
    },
    Held(Lease),
    Ended,
}

#[derive(Clone, Copy, Debug)]
pub struct Lease {
    pub grant: Grant,
    /// Replies to requests sent before this time do not describe this grant.
    pub ignore_replies_before: Instant,
    pub acquired_at: Instant,
    /// A third of a lease after the backend last confirmed the hold. No task starts using it later.
    pub fresh_until: Instant,
    pub expires_at: Instant,
    pub fallback: Fallback,
}

/// What is left of a lease if the backend loses its latest extension.
#[derive(Clone, Copy, Debug)]
pub enum Fallback {
    /// It has not been renewed.
    Nothing,
    /// The lease as it was before the latest renewal.
    Earlier {
        fresh_until: Instant,
        expires_at: Instant,
    },
    /// The lease has fallen back, and has not been renewed since.
    Taken,
}

/// What a hold is in use for. Only such holds are renewed, or reported as lost.
#[derive(Clone, Copy, PartialEq, Debug)]
pub enum User {
    Task(task::Id),
    /// A future run by `block_on` has no task ID.
    Thread(ThreadId),
    /// A cache keeps the hold, without any task or guard.
    Background,
}

impl TicketState {
    pub fn is_background(&self) -> bool {
        self.user == Some(User::Background)
    }

    /// Panics if the change from `before` breaks the [table of fields](super).
    pub fn assert_follows(&self, before: &Self) {
        let rules = [
            ("Ended is final", self.is_ended() >= before.is_ended()),
            (
                "a loss is final",
                self.loss.is_some() >= before.loss.is_some(),
            ),
            ("was_queued is final", self.was_queued >= before.was_queued),
            ("a pin is final", self.is_pinned >= before.is_pinned),
            (
                "a lease never grows",
                self.is_shortened >= before.is_shortened,
            ),
            (
                "contention is final",
                self.is_contended >= before.is_contended,
            ),
            (
                "only queueing resets wanted_at",
                self.is_waiting() || before.wanted_at.is_none_or(|at| self.wanted_at == Some(at)),
            ),
            (
                "a wanted hold is contended",
                self.wanted_at.is_none() || self.is_contended,
            ),
            (
                "not_held_at only rises",
                self.not_held_at >= before.not_held_at,
            ),
            (
                "unconfirmed_at stays set",
                self.unconfirmed_at.is_some() >= before.unconfirmed_at.is_some(),
            ),
            (
                "only an unconfirmed hold needs revalidation",
                !self.needs_revalidation || self.unconfirmed_at.is_some(),
            ),
            (
                "a waiting ticket gains no user",
                !self.is_waiting() || self.user.is_some() <= before.user.is_some(),
            ),
        ];
        for (rule, holds) in rules {
            assert!(holds, "{rule}, but {before:?} became {self:?}");
        }
    }

    pub fn hold(&mut self, lease: Lease) {
        self.phase = Phase::Held(lease);
        if lease.grant.is_contended {
            self.mark_wanted(lease.acquired_at);
        }
    }

    pub fn reject_earlier_grants(&mut self, now: Instant) {
        self.not_held_at = self.not_held_at.max(Some(now));
    }

    pub fn mark_wanted(&mut self, now: Instant) {
        self.is_contended = true;
        // The backend sends the same event to a queued ticket, to check that its client is alive.
        // For one that was never queued, the event has overtaken the grant.
        if !self.is_waiting() || !self.was_queued {
            self.wanted_at.get_or_insert(now);
        }
    }

    pub fn lease(&self) -> Option<&Lease> {
        match &self.phase {
            Phase::Held(lease) => Some(lease),
            _ => None,
        }
    }

    pub fn is_waiting(&self) -> bool {
        matches!(self.phase, Phase::Waiting { .. })
    }

    pub fn is_ended(&self) -> bool {
        matches!(self.phase, Phase::Ended)
    }

    pub fn is_held(&self, now: Instant) -> bool {
        self.held_until().is_some_and(|end| now < end)
    }

    pub fn held_until(&self) -> Option<Instant> {
        let expires_at = self.lease()?.expires_at;
        Some(self.deadline.map_or(expires_at, |deadline| deadline.min(expires_at)))
    }

    pub fn remaining(&self, now: Instant) -> Duration {
        self.held_until().map_or(Duration::ZERO, |end| end - now)
    }

    /// Bounds how long new guards are created under a hold that the backend has lost.
    pub fn is_recently_confirmed(&self, now: Instant) -> bool {
        self.lease().is_some_and(|lease| now < lease.fresh_until)
    }

    pub fn held_for(&self, now: Instant) -> Duration {
        self.lease().map_or(Duration::ZERO, |lease| now - lease.acquired_at)
    }

    pub fn is_shareable(&self, now: Instant) -> bool {
        !self.is_pinned
            && self.is_held(now)
            && (!self.is_contended || self.held_for(now) < LOCAL_HANDOFF_WINDOW)
    }

    /// Returns why a hold that is still in use has run out, if it has.
    pub fn undetected_loss(&self, now: Instant) -> Option<LossReason> {
        let lease = self.lease()?;
        if self.user.is_none() || self.is_held(now) {
            None
        } else if self.deadline.is_some_and(|deadline| deadline < lease.expires_at) {
            Some(LossReason::MaxHold)
        } else if matches!(lease.fallback, Fallback::Taken) {
            Some(LossReason::Unconfirmed)
        } else {
            Some(LossReason::Expired)
        }
    }
}

impl User {
    pub fn current() -> Self {
        task::try_id().map_or_else(|| Self::Thread(thread::current().id()), Self::Task)
    }
}

/// Returns when the client stops trusting a lease.
pub fn expiry(start: Instant, lease: Duration) -> Instant {
    start + trusted_part(lease)
}

/// Allows 1% plus 10 ms for clock drift.
pub fn trusted_part(lease: Duration) -> Duration {
    (lease - lease / 100).saturating_sub(Duration::from_millis(10))
}
