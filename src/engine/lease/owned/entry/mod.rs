//! What a ticket knows of its entry in the backend's queue. A state machine without I/O.
//!
//! Its inputs are the ticket's requests, and the replies that leave it queued. It decides what the next
//! request says about the entry, and [when that request is due](schedule).
//!
//! A fair waiter returns to its position after the backend has evicted it or lost its entry. It cannot
//! always know that its entry is missing, so every request after its first `Queued` reply asks the
//! backend to restore it. The backend orders such entries by their tickets' numbers.
//!
//! A ticket returns only once, and after that joins at the back. Otherwise a client that keeps pausing
//! would return to the head each time, and stall the queue there again.

mod schedule;
#[cfg(test)]
mod tests;

use std::mem;

use tokio::time::Instant;

pub use self::schedule::{QueuePosition, Recheck, RecheckTiming};
use crate::engine::session::waiting::WakeCount;

pub struct QueueEntry {
    has_requested: bool,
    /// When the latest request was answered with `Queued`.
    queued_at: Option<Instant>,
    rejoin: Rejoin,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Rejoin {
    /// No reply has been [`QueuedReply::Restorable`].
    Unavailable,
    /// The value is that of the latest reply.
    Available(WakeCount),
    Used,
}

/// A reply that leaves the ticket in the queue.
#[derive(Clone, Copy)]
pub enum QueuedReply {
    /// The ticket is not fair, or the backend restores no positions.
    Plain,
    /// The backend can return the ticket to its position.
    Restorable,
    /// The entry was missing, and the backend has returned it to its position.
    Restored,
}

/// What a request tells the backend about the entry.
pub struct RequestFlags {
    /// The previous request was answered with `Queued`.
    pub is_queued: bool,
    pub may_rejoin: bool,
}

/// All of the client's waiters have to repeat their requests.
#[derive(PartialEq, Debug)]
pub struct WakeOthers;

impl QueueEntry {
    pub fn new() -> Self {
        Self {
            has_requested: false,
            queued_at: None,
            rejoin: Rejoin::Unavailable,
        }
    }

    /// Records that an acquire sends or resumes a request. Returns whether it is the first to do so.
    pub fn begin_request(&mut self) -> bool {
        !mem::replace(&mut self.has_requested, true)
    }

    pub fn has_requested(&self) -> bool {
        self.has_requested
    }

    /// Until the reply arrives, the ticket is not known to be queued.
    pub fn on_send(&mut self) -> RequestFlags {
        RequestFlags {
            is_queued: self.queued_at.take().is_some(),
            may_rejoin: matches!(self.rejoin, Rejoin::Available(_)),
        }
    }

    #[must_use]
    pub fn on_queued(
        &mut self,
        now: Instant,
        reply: QueuedReply,
        wakes: WakeCount,
    ) -> Option<WakeOthers> {
        self.queued_at = Some(now);
        match reply {
            QueuedReply::Restorable if self.rejoin != Rejoin::Used => {
                self.rejoin = Rejoin::Available(wakes);
                None
            }
            QueuedReply::Plain | QueuedReply::Restorable => None,
            // The client's other entries are probably missing too, and their waiters may not recheck
            // for a long time. A reconnect or an eviction has already woken them, but a flush has not.
            QueuedReply::Restored => {
                let previous = mem::replace(&mut self.rejoin, Rejoin::Used);
                (previous == Rejoin::Available(wakes)).then_some(WakeOthers)
            }
        }
    }

    /// Returns whether other waiters may return to positions ahead of this one, and it to its own.
    pub fn is_ordered_by_number(&self) -> bool {
        self.rejoin != Rejoin::Unavailable
    }
}
