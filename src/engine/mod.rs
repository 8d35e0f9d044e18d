//! The backend-independent client: acquiring, renewing and releasing locks.
//!
//! Each module imports only those below it. To follow an acquire, start at [`acquire`].
//! `docs/architecture.md` has a glossary.
//!
//! | Module | Job |
//! |---|---|
//! | [`multi`] | Acquires all or any of several names |
//! | [`acquire`] | The per-name table; re-enters one name, or picks a strategy and runs it |
//! | [`reentry`] | The record of each holder, and the call stack and owners that find it |
//! | [`local`] | Shares tickets between the tasks of one client |
//! | [`cache`] | The holds of cached values, and their volume leases |
//! | [`lease`] | One ticket's requests, from acquire to release, and the watchdog |
//! | [`session`] | The ticket registry, event dispatch, releases and shutdown |
//!
//! # From a guard to the backend
//!
//! ```text
//! Guard
//! └─ GuardPart             one per name; a GuardView observes it
//!    └─ Holder             shared by all re-entries; absent for a bare guard without a deadline
//!       └─ Claim           dedicated, a turn in the local queue, or a shared permit
//!          └─ OwnedTicket  sends a ticket's requests, queued or granted; releases on drop
//!             └─ Ticket    the state that replies, events and the watchdog update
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
mod cache;
mod lease;
mod local;
mod multi;
mod reentry;
mod session;

use std::sync::Arc;

pub use acquire::call_probes::PostedProbes;
pub use acquire::deadlock::Suspect;
pub use acquire::resources::held_resources;
pub use acquire::table::{
    IdlePolicy, LockEntry, LockTable, MAX_STORED_NAME_BYTES, ReceiptClaim, bound_name,
};
pub use acquire::{Acquire, LockOptions};
pub use cache::announced::{AnnouncedWrite, Ending};
pub use cache::ended::EndedEntries;
pub use cache::generation::{Generation, Generations};
pub use cache::late::{invalidate_all, invalidate_later};
pub use cache::read::{CachedRead, is_unbroken};
pub use cache::signal::{Signal, Signals, send_heartbeats};
pub use cache::timing as cache_timing;
pub use cache::volume::{CacheLease, Covered, CoveredRead, Volumes};
pub use lease::owned::{Confirmed, OwnedTicket};
pub use local::claim::Claim;
#[cfg(feature = "cli")]
pub use multi::unify_tokens;
pub use multi::{Complete, KeptName, MAX_CONCURRENT_REQUESTS, acquire_all, acquire_any, resume};
pub use reentry::call_stack::{Call, CallKind, CallStack, PinnedLocks, PinnedStack};
pub use reentry::holder::TokenGroup;
pub use reentry::load::{Awaited, Load};
pub use reentry::part::{GuardPart, Release};
pub use reentry::runner::{PollCheck, Runner};
pub use reentry::view::GuardView;
pub use session::link::handshake::handshake_in_background;
pub use session::recovery::IfMissing;
pub use session::renewal::{renew_entries, renew_one};
pub use session::retry::RETRY_DELAY;
pub use session::shutdown::exit::release_unused;
pub use session::shutdown::lifecycle::{LeaveToExpire, UncancellableWork};
pub use session::standby::OpenStandby;
pub use session::ticket::{Ticket, Validity};
pub use session::window::{MAX_WINDOW, MIN_WINDOW, Priority};
pub use session::{Session, SessionConfig};

use crate::protocol::BackendHandle;

impl Session {
    /// Creates a session and spawns its background tasks on the current runtime. The tasks end when
    /// the session is closed or dropped.
    pub fn start(handle: BackendHandle, config: SessionConfig) -> Arc<Self> {
        let observer = Box::<cache::writer::Writers>::default();
        let (session, inboxes) = Self::new(handle.backend, config, observer);
        session::release::spawn(&session, inboxes.unawaited_releases);
        session::events::spawn(&session, handle.events);
        lease::watchdog::spawn(&session, inboxes.early_renewals);
        session
    }
}
