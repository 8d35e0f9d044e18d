//! The backend-independent client: acquiring, renewing and releasing locks.
//!
//! To follow an acquire, start at [`reentry`].
//!
//! | Module | Job |
//! |---|---|
//! | [`multi`] | Acquires all or any of several names |
//! | [`reentry`] | Re-enters a name that the caller holds |
//! | [`local`] | Shares tickets between the tasks of one client |
//! | [`lease`] | One ticket's requests, from acquire to release, and the watchdog |
//! | [`session`] | The ticket registry, event dispatch, releases and shutdown |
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

mod lease;
mod local;
mod multi;
mod reentry;
mod session;

use std::sync::Arc;

pub use lease::hold::Hold;
pub use lease::hold_view::HoldView;
pub use lease::waiters::RECHECK_INTERVAL;
pub use local::acquire::{Acquire, LockOptions};
pub use local::cached_read::CachedRead;
pub use local::table::{IdlePolicy, LockEntry, LockTable};
#[cfg(feature = "cli")]
pub use multi::unify_tokens;
pub use multi::{acquire_all, acquire_any};
pub use reentry::call_path::CallPath;
pub use reentry::guard_part::GuardPart;
pub use session::standby::OpenStandby;
pub use session::ticket::CacheStatus;
pub use session::{Session, SessionConfig};

use crate::protocol::BackendHandle;

impl Session {
    /// Creates a session and spawns its background tasks on the current runtime. The tasks end when
    /// the session is dropped.
    pub fn start(handle: BackendHandle, config: SessionConfig) -> Arc<Self> {
        let (sender, early_renewals) = tokio::sync::mpsc::unbounded_channel();
        let session = Arc::new(Self::new(handle.backend, config, sender));
        session::events::spawn(&session, handle.events);
        lease::watchdog::spawn(&session, early_renewals);
        session
    }
}
