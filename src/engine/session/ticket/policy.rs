//! The ways in which a ticket can differ from that of an ordinary guard.

use std::fmt::Debug;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;

use super::state::Phase;
use super::{EARLY_LOSSES, Ticket};
use crate::sync::MutexExt;

#[derive(Debug)]
pub struct Policy {
    /// The *parent*: the hold is trusted only while that ticket is held too.
    pub ends_with: Option<Arc<Ticket>>,
    /// Other tickets may have this one as their parent.
    pub has_dependents: bool,
    pub on_contention: OnContention,
    pub on_disconnect: OnDisconnect,
    pub renewal: Renewal,
    pub loss: Loss,
    pub observer: Option<Arc<dyn EndObserver>>,
}

/// What happens when another ticket waits for a hold that is in the background.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum OnContention {
    Keep,
    Release,
}

/// Whether a hold can be relied on after a disconnect, during which a new primary may have taken over.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum OnDisconnect {
    /// Until its lease ends, or a renewal fails.
    Trust,
    /// Only once a renewal has confirmed it.
    Revalidate,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Renewal {
    /// After a third of the lease, by the watchdog or the standby.
    Standard,
    /// Not by the standby, so that the hold ends if the client's runtime cannot handle events.
    WatchdogOnly,
    /// When 15% to 45% of the lease is left, depending on the name. This is for long leases that are
    /// acquired in bulk, and would otherwise all be due together.
    Late,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Loss {
    /// It is logged and counted, because another holder may overlap with the application's work.
    Reported,
    /// It only costs acquiring the lock again.
    Routine,
}

/// Learns that a hold in the background has ended, or that the backend has forgotten a hold.
pub trait EndObserver: Debug + Send + Sync {
    fn on_end(&self, lock: &Arc<str>);
}

impl Policy {
    pub const ORDINARY: Self = Self {
        ends_with: None,
        has_dependents: false,
        on_contention: OnContention::Keep,
        on_disconnect: OnDisconnect::Trust,
        renewal: Renewal::Standard,
        loss: Loss::Reported,
        observer: None,
    };
}

static ORDINARY: Policy = Policy::ORDINARY;

impl Ticket {
    /// Only the first call has an effect.
    pub fn set_policy(&self, policy: Policy) {
        let _ = self.policy.set(policy);
    }

    pub fn policy(&self) -> &Policy {
        self.policy.get().unwrap_or(&ORDINARY)
    }

    pub fn has_parent(&self) -> bool {
        self.parent().is_some()
    }

    /// Returns how long the hold blocks others if its client crashes.
    pub fn effective_lease(&self) -> Duration {
        self.parent().unwrap_or(self).request.lease
    }

    /// Gives a hold in the background a second parent, which does not limit the tasks that used it.
    pub fn also_end_with(&self, parent: Arc<Self>) {
        let _ = self.background_parent.set(parent);
        self.follow_parent();
    }

    /// Makes the hold end when a parent does, as far as that is renewed by now.
    pub fn follow_parent(&self) {
        let parents = [self.parent(), self.background_parent.get().map(|it| &**it)];
        let ends = parents.into_iter().flatten().map(|it| it.state.lock_unpoisoned().held_until());
        // `None` is the minimum.
        let Some(parent_end) = ends.min() else {
            return;
        };
        let was_held = self.update_silently(|state, now| {
            let is_held = state.deadline.is_none_or(|deadline| now < deadline);
            if state.user.is_some() && is_held {
                state.deadline = Some(parent_end.unwrap_or(now));
            }
            is_held
        });
        if was_held && parent_end.is_none() {
            EARLY_LOSSES.fetch_add(1, SeqCst);
            self.changed.notify_waiters();
        }
    }

    /// Returns whether a dependent hold may have been granted to a future that is no longer polled.
    /// Its lease is long, whereas any other such hold expires soon enough by itself.
    pub(super) fn is_unclaimed(&self) -> bool {
        self.parent().is_some_and(|parent| {
            let Phase::Waiting { lease_start } = self.state.lock_unpoisoned().phase else {
                return false;
            };
            lease_start + parent.request.lease * 2 / 3 < self.now()
        })
    }

    /// Returns whether the renewal is due when this much of the lease is left.
    pub(super) fn is_renewal_due(&self, left: Duration) -> bool {
        let is_due = left < self.request.lease * 2 / 3;
        if !is_due || self.policy().renewal != Renewal::Late {
            return is_due;
        }
        let mut hasher = DefaultHasher::new();
        self.request.lock.hash(&mut hasher);
        let permille = 150 + (hasher.finish() % 300) as u32;
        left < self.request.lease * permille / 1000
    }

    pub(super) fn revalidates(&self) -> bool {
        self.policy().on_disconnect == OnDisconnect::Revalidate
    }

    pub(super) fn notify_observer(&self) {
        if let Some(observer) = &self.policy().observer {
            observer.on_end(&self.request.lock);
        }
    }

    fn parent(&self) -> Option<&Self> {
        self.policy().ends_with.as_deref()
    }
}
