//! Keeps a shutdown from releasing the locks of work whose commit may still be on its way.

use std::sync::Arc;

use crate::engine::{GuardView, LeaveToExpire, PinnedLocks};
use crate::locks::guard::{Guard, PerName};

/// The locks that work relies on. This exists only until the work has finished.
pub struct UnfinishedLocks {
    own: PerName<GuardView>,
    callers: PinnedLocks,
}

/// Leaves the locks to expire if it is dropped while it has them.
struct ExpireOnDrop(Option<Arc<UnfinishedLocks>>);

impl UnfinishedLocks {
    pub fn new(guard: &Guard, callers: PinnedLocks) -> Arc<Self> {
        let own = guard.status().views().into();
        Arc::new(Self { own, callers })
    }

    /// Awaits `work`. If a runtime shutdown drops it halfway, the locks expire instead of being released.
    pub async fn protect<F: Future>(self: Arc<Self>, work: F) -> F::Output {
        let mut on_drop = ExpireOnDrop(Some(self));
        let output = work.await;
        on_drop.0.take();
        output
    }
}

impl LeaveToExpire for UnfinishedLocks {
    fn leave_to_expire(&self) {
        self.own.iter().chain(self.callers.views()).for_each(GuardView::leave_to_expire);
    }
}

impl Drop for ExpireOnDrop {
    fn drop(&mut self) {
        if let Some(locks) = &self.0 {
            locks.leave_to_expire();
        }
    }
}
