//! The backend-independent client: acquiring, renewing and releasing locks.
//!
//! Each module uses only those below it. To follow an acquire, start at [`reentry`].
//!
//! | Module | Job |
//! |---|---|
//! | [`multi`] | Acquires all or any of several names |
//! | [`reentry`] | Re-enters a name that the caller holds |
//! | [`acquire`] | Picks a strategy for one name and runs it |
//! | [`table`] | The per-name state that a client's tasks share |
//! | [`owners`], [`call_path`] | Find the holds of the current owner and of enclosing `with` calls |
//! | [`cached_read`] | A read hold that guards a cached value |
//! | [`guard_part`] | What a guard owns for one name |
//! | [`claim`] | A task's right to use a hold |
//! | [`local_queue`] | Handoff between the tasks of one client |
//! | [`hold`] | One ticket's requests, from acquire to release |
//! | [`hold_view`] | A read-only view of a hold |
//! | [`waiters`] | Rechecks and outages, shared by the waiters for one name |
//! | [`events`] | Dispatches backend events to tickets |
//! | [`watchdog`] | Lease renewal and expiry |
//! | [`stall_monitor`] | Keeps the watchdog running while a task blocks a worker |
//! | [`release`] | Releases that survive cancellation and outages |
//! | [`session`] | The ticket registry and access to the backend |
//! | [`ticket`] | The state machine of one ticket |
//!
//! # From a guard to the backend
//!
//! ```text
//! Guard
//! └─ GuardPart       one per name
//!    └─ Level        one per re-entry, if the lock is reentrant
//!       └─ Claim     dedicated, a turn in the local queue, or a shared permit
//!          └─ Hold   sends a ticket's requests, queued or granted; releases on drop
//!             └─ Ticket   the state that replies, events and the watchdog update
//! ```
//!
//! # Invariants
//!
//! * The client's view of a lease ends before the backend's. It is measured from a moment known to
//!   precede the grant, less a margin for clock drift.
//! * A ticket stays registered until the backend has acknowledged its release, or its lease is over.
//! * Only holds that a task is using are renewed, so an abandoned future cannot keep a lock.
//! * Loss is final: no later reply revives a guard.

mod acquire;
mod cached_read;
mod call_path;
mod claim;
mod events;
mod guard_part;
mod hold;
mod hold_view;
mod local_queue;
mod multi;
mod owners;
mod reentry;
mod release;
mod session;
mod stall_monitor;
mod table;
mod ticket;
mod waiters;
mod watchdog;

use std::sync::Arc;

pub use acquire::{Acquire, LockOptions};
pub use cached_read::CachedRead;
pub use call_path::CallPath;
pub use guard_part::GuardPart;
pub use hold::Hold;
pub use hold_view::HoldView;
#[cfg(feature = "cli")]
pub use multi::unify_tokens;
pub use multi::{acquire_all, acquire_any};
pub use session::{Session, SessionConfig};
pub use table::{IdlePolicy, LockEntry, LockTable};
pub use ticket::CacheStatus;
pub use waiters::RECHECK_INTERVAL;

use crate::protocol::BackendHandle;

impl Session {
    /// Creates a session and spawns its background tasks on the current runtime. The tasks end when
    /// the session is dropped.
    pub fn start(handle: BackendHandle, config: SessionConfig) -> Arc<Self> {
        let (sender, early_renewals) = tokio::sync::mpsc::unbounded_channel();
        let session = Arc::new(Self::new(handle.backend, config, sender));
        events::spawn(&session, handle.events);
        watchdog::spawn(&session, early_renewals);
        session
    }
}
