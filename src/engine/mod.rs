//! The backend-independent client: acquiring, renewing and releasing locks.
//!
//! Each module imports only those below it. To follow an acquire, start at [`acquire`].
//! `docs/architecture.md` lists its steps, and the glossary below explains the names of the types.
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
//!
//! # Glossary
//!
//! `docs/protocol.md` defines the terms that clients share, such as handoff, receipt, epoch and
//! volume lease.
//!
//! | Term | Meaning | Type |
//! |---|---|---|
//! | Ticket | One client's attempt to acquire one name, whether queued or granted | `Ticket` is its state. `OwnedTicket` sends its requests, and releases it on drop |
//! | Hold | The permits granted to a ticket. It is *in use* while a guard has it, *idle* between two tasks, and *in the background* while a cache has it | |
//! | Orphan | A ticket that the backend knows and its client has forgotten, because a request arrived after its release | |
//! | Lock entry | What the tasks of one client share for one name. It is not an entry of a cache | `LockEntry` |
//! | Queue entry | A waiting ticket's place in the backend's queue | `QueueEntry` is what the client knows of it |
//! | Recheck | A waiter's repeated request. It is *relaxed* if the client sends it less often, because it waits for very many names | `Recheck` is the plan for the next one |
//! | Delegation | A waiter leaves its rechecks to an earlier ticket of its client | `Waiters`. Each ticket's `Arrival` tells which is earlier |
//! | Backoff | A waiter far back in a queue leaves its rechecks to any client. It only polls the queue's *idle time*, which is the time since any waiter's last request | |
//! | Eviction | The script removes a waiter from the queue, because it has missed its handoff or its lease has expired | |
//! | Fast path | The part of the lock script that answers common requests, such as those of a *lone* holder. The *general rules* answer any request, with the same results | |
//! | Takeover | A grant that follows the expiry of another holder's lease, instead of its release | `HolderWatch` detects it |
//! | Session | What all tickets of one client share. Its *link* knows whether requests can be sent | `Session`, `Link` |
//! | Pinned ticket | A hold that can no longer pass to another task. A guard pins its ticket before it sends a request for it | `PinnedTicket` |
//! | Role | What a ticket is for: a guard, or a cache's entry, generation or volume lease | `Role` |
//! | Turn | The front of a client's local queue, with the ticket that the previous task left there | `Turn` |
//! | Claim | A task's right to use a hold: a *dedicated* ticket of its own, a turn, a semaphore permit, or a share of a read hold. In `protocol`, it is what a client sends to reclaim a hold | `Claim` |
//! | Guard | One acquire by the application. It has a part for each name | `Guard`, `GuardPart`. A `GuardView` observes a part, and `Held` is the public view that work receives |
//! | Scope | A guard while its work runs, during which callees can re-enter it | `Scope` |
//! | Holder | Whoever has a lock. In the code for re-entry, that is an outermost guard and every guard that re-enters it, which share one claim | `Holder` |
//! | Record | A holder's list of guards, and the rules for adding one | `Record` |
//! | Level | The guards of a holder that do not exclude each other. A callee starts a level below its caller's, and one owner's guards share one | `Level` |
//! | Call stack | The calls under a lock that enclose the running code. With the `Owner`, it forms the public `CallPath` | `CallStack` |
//! | Gate | The queue in which sibling callees wait to enter below a level. In the Redis backend, it is what holds requests back while an epoch is closed | `Gates`, `Gate` |
//! | Loan | A second hold for an owner that has entered below a caller, so that it can re-enter from other clients. It is *recalled* when the owner leaves | `Loan` is the record's account of it |
//! | Aside | A writer that waits outside the queue, so that an unresponsive cache does not stall the readers behind it | `Aside` |
//! | Generation | The time from one `clear_everywhere` to the next, which a cache observes through a read hold on itself | `Generation` |
//! | Window | An adaptive concurrency limit on the requests that a client's caches have in flight to one shard | `Window` |
//! | Flight | The callers that share one load, as in single-flight. One leads, and the others follow | `Flight` |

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
