//! The proof that a guard's ticket will not pass to another task.

use std::mem;
use std::ops::Deref;
use std::sync::Arc;

use super::Ticket;

/// A ticket that is excluded from local handoff and further sharing, so the backend picks the next
/// holder.
///
/// Every request on a guard's behalf, other than its release, takes this type. Such a request can
/// create a second hold, start a fenced transaction or raise the token, and a local successor would
/// neither wait for the first two nor exceed the third.
#[derive(Clone)]
pub struct PinnedTicket(Arc<Ticket>);

impl Ticket {
    pub fn pin(self: Arc<Self>) -> PinnedTicket {
        // Each write pins the holds of all its callers, so only the first one wakes their watchers.
        if !self.modify(|state| mem::replace(&mut state.is_pinned, true)) {
            self.changed.notify_waiters();
        }
        PinnedTicket(self)
    }
}

impl PinnedTicket {
    /// Records that the backend has raised the lock's token to that of a multi-lock.
    pub(in crate::engine) fn on_token_raised(&self, token: i64) {
        self.atomics.raise_token(token);
    }

    /// Gives up all but `permits`, before the backend is told.
    pub(in crate::engine) fn shrink_to(&self, permits: u32) {
        self.atomics.shrink_to(permits);
    }

    /// Rules out a release, because the effects of the work may still be on their way. The hold then
    /// lasts until its lease ends.
    pub fn leave_to_expire(&self) {
        self.atomics.leave_to_expire();
    }
}

impl Deref for PinnedTicket {
    type Target = Ticket;

    fn deref(&self) -> &Ticket {
        &self.0
    }
}
