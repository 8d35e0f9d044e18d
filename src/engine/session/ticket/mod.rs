//! The client's view of one ticket.
//!
//! All fields that can change are private to this module, and change only through the methods in the
//! second table. `request`, `sequence` and the clock never change. Debug builds assert the table's
//! rules, in [`TicketState::assert_follows`] and in those methods of [`atomics`] that could break one.
//!
//! # Phases
//!
//! | Phase | Input | Next phase |
//! |---|---|---|
//! | `Waiting` | `Queued` reply | `Waiting`, with a later lease start if the reply is timely |
//! | `Waiting` | `Granted` event | `Held`, with the handoff lease if half of it is left |
//! | `Waiting`, `Held` | `Granted` reply | `Held`, with the full lease |
//! | `Held` | renewal before expiry | `Held`, extended |
//! | `Held` | its primary stays unconfirmed | `Held`, but shortened or expired |
//! | `Held` | `Queued` reply | `Waiting`: the handoff lease expired unused |
//! | `Held`, idle | `NotHeld` reply, reconnect | `Held` but expired: the next task repeats the request |
//! | `Held`, in use | `NotHeld` reply | `Ended`: the lock is lost |
//! | `Held`, after a `Finish` was sent | `NotHeld` reply | `Held`: the reply to `Finish`, or its receipt, decides |
//! | any | release, keep, shutdown | `Ended` |
//!
//! # Who changes which field
//!
//! | Actor | Is |
//! |---|---|
//! | Acquirer | Whichever task has the `OwnedTicket` to itself, to wait for the grant or to start using it |
//! | User | The guards that use the hold, or what keeps it in the background |
//! | Events | The task that dispatches the backend's events |
//! | Renewer | Any task that applies the reply to a renewal or transfer. `Faults::lose_lock` acts as one |
//!
//! | Field | Who | When, and through | Rule |
//! |---|---|---|---|
//! | `phase` | Acquirer | On a reply: `on_queued`, `on_granted` | `Ended` is final |
//! | | Events | `on_handoff`; `mark_unconfirmed` expires an idle hold; `fall_back` shortens any | |
//! | | Renewer | On its reply: `on_renewed`, `on_not_held` | |
//! | | Any release or shutdown, or the `OwnedTicket` when it is kept or disowned | `end`, `abandon`, `begin_keep`, `on_finished` | |
//! | `user` | Acquirer | `begin_use`, also for a spare permit | A waiting ticket gains none |
//! | | User | `move_to`, `move_to_background`, `try_hand_off`, `end_use` | |
//! | `deadline` | Acquirer | While its acquire still waits for something else: `set_deadline`, `clear_deadline` | |
//! | | User | `set_deadline`, to keep the guard's `max_hold` during a `Finish` | |
//! | `is_contended` | Events, acquirer, renewer | On `on_contended`, or a grant or renewal that reports a waiter. Also on `on_disconnected`, and at the exit of a synchronous program | Never cleared |
//! | `wanted_at` | The same | As above, but not on a disconnect, and not while the ticket is queued | Implies `is_contended`. Only `on_queued` clears it, if the ticket is then waiting |
//! | `was_queued` | Acquirer | `on_queued` | Never cleared |
//! | `is_pinned` | Any guard of the hold | Before a request on its behalf: `pin` | Never cleared |
//! | `recheck_requested_at` | Events | `on_recheck`, a handoff that is too short, or `on_contended` while relaxed | |
//! | | Acquirer | `on_queued` clears it, if that request was sent afterwards | |
//! | `unconfirmed_at` | Events | `mark_unconfirmed`, after a reconnect or revocation. `on_disconnected`, for a cache's hold | Never cleared |
//! | `needs_revalidation` | Events | Set with `unconfirmed_at`, for a cache's hold | Implies `unconfirmed_at` |
//! | | Renewer | `on_renewed` clears it, if that renewal was sent afterwards | |
//! | `not_held_at` | Renewer | `on_not_held` | Only rises |
//! | | Events | `on_data_lost`, `fall_back` | |
//! | `loss` | Whichever detects it first | `on_not_held`, `end`, `end_use`, `report_loss` | Never cleared |
//! | `round_trip` | Acquirer | `on_queued`, `on_granted` | |
//! | `is_shortened` | Acquirer, renewer | `on_granted`, `on_renewed`, for a volume lease | Never cleared |
//! | `role` | The creator | `set_role`, before the first request. A ticket that may queue gets it only after its grant | Set once |
//! | `last_token` | Acquirer | `issue_token`, for each task that gets the hold | Only rises |
//! | | A multi-lock | `on_token_raised`, on a pinned ticket | |
//! | `permits` | User | `shrink_to`, on a pinned ticket, before a partial release | Only falls |
//! | `must_expire` | A guard whose work is unfinished, or `close` for it | `leave_to_expire`, on a pinned ticket | Never cleared |
//! | `keep_requested` | User | `begin_keep`, before a `Keep` or `Detach` | Never cleared |
//! | `is_relaxed` | Acquirer | `announce_relaxed`, before each acquiring request | |
//! | `was_revoked` | Events | `on_revoked` | Never cleared |
//! | `was_wanted` | Events | `on_contended` | Never cleared |
//! | `is_renewing` | The watchdog | `begin_renewal`, before it sends one. Any batch's reply calls `end_renewal` | |
//! | `releases_sent` | Any release | `on_release_sent`, before the ticket ends | Only rises |
//! | `has_outlasted_work` | Recovery | `on_outlasted_work`, after a reclaim of a finishing ticket | Never cleared |

mod atomics;
mod pinned;
mod queries;
mod role;
mod state;
#[cfg(test)]
mod tests;
mod transitions;

use std::sync::{Mutex, OnceLock};
use std::time::Duration;

use tokio::sync::Notify;
use tokio::time::Instant;

use atomics::Atomics;
pub use pinned::PinnedTicket;
pub use queries::Validity;
pub use role::{CacheHold, EndObserver, Role, SharedDeadline};
pub use state::User;
use state::{Phase, TicketState};

use crate::clock::Clock;
use crate::error::LossReason;
use crate::protocol::Request;
use crate::sync::MutexExt;
use crate::sync::atomic::{AtomicU64, Ordering::SeqCst};
use crate::telemetry;

/// See [`Ticket::early_losses`].
static EARLY_LOSSES: AtomicU64 = AtomicU64::new(0);

#[derive(Debug)]
pub struct Ticket {
    pub request: Request,
    /// Orders the tickets of one client by age.
    pub sequence: u64,
    atomics: Atomics,
    role: OnceLock<Role>,
    clock: Clock,
    state: Mutex<TicketState>,
    changed: Notify,
}

impl Ticket {
    pub fn new(request: Request, sequence: u64, clock: Clock) -> Self {
        Self {
            atomics: Atomics::new(request.permits),
            request,
            sequence,
            role: OnceLock::new(),
            clock,
            changed: Notify::new(),
            state: Mutex::new(TicketState {
                phase: Phase::Waiting {
                    lease_start: clock(),
                },
                is_contended: false,
                wanted_at: None,
                was_queued: false,
                is_pinned: false,
                user: None,
                deadline: None,
                recheck_requested_at: None,
                unconfirmed_at: None,
                not_held_at: None,
                needs_revalidation: false,
                is_shortened: false,
                loss: None,
                round_trip: Duration::ZERO,
            }),
        }
    }

    /// Returns how often a ticket of this process has been lost before its lease ran out. While
    /// this stays the same, an earlier result of `remaining` is still true.
    pub fn early_losses() -> u64 {
        EARLY_LOSSES.load(SeqCst)
    }

    /// Records and logs a loss.
    pub fn report_loss(&self, reason: LossReason) {
        self.modify(|state| state.loss = state.loss.or(Some(reason)));
        if self.is_for_cache() {
            let lock = &*self.request.lock;
            return tracing::debug!(lock, "a hold is lost, and will be acquired again on demand");
        }
        telemetry::lock_lost(&self.request.lock, self.last_token(), reason);
    }

    /// Changes the state and wakes the tasks that watch it.
    fn update<T>(&self, change: impl FnOnce(&mut TicketState, Instant) -> T) -> T {
        let output = self.update_silently(change);
        self.changed.notify_waiters();
        output
    }

    /// Changes the state in a way that no task is waiting for.
    fn update_silently<T>(&self, change: impl FnOnce(&mut TicketState, Instant) -> T) -> T {
        self.modify(|state| change(state, self.now()))
    }

    /// Every change of the state goes through here.
    fn modify<T>(&self, change: impl FnOnce(&mut TicketState) -> T) -> T {
        let mut state = self.state.lock_unpoisoned();
        let before = cfg!(debug_assertions).then(|| *state);
        let output = change(&mut state);
        if let Some(deadline) = self.shared_deadline() {
            deadline.set(state.held_until());
        }
        if let Some(before) = before {
            state.assert_follows(&before);
        }
        output
    }
}
