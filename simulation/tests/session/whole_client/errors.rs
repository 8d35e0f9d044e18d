//! Checks that each error has a cause, and that the manual gives that cause.

use std::time::Duration;

use tokio::time::Instant;

use super::caller::Caller;
use super::observer::{Activity, Property};
use super::program::{Fault, INVALID, LockStep, Lookup, Mode, Style};
use crate::error::LockError;

/// The bounds of the manual's table of implicit waits.
pub const LOOKUP_TIMEOUT: Duration = Duration::from_secs(120);
const MIN_CYCLE_TIME: Duration = Duration::from_secs(5);
pub const MIN_LOAD_LIMIT: Duration = Duration::from_secs(5);

/// The message of a load that was asked for [`INVALID`].
pub const INVALID_KEY: &str = "invalid key";

/// What has failed.
pub enum Call<'a> {
    Acquire(&'a LockStep),
    Lookup {
        lookup: Lookup,
        started: Instant,
        /// As counted just before the lookup.
        nested_waits: Activity,
        /// It has started a load of its own.
        has_loaded: bool,
        /// The start of an earlier load in its client, beside which its own load has run.
        beside_since: Option<Instant>,
    },
    Clear,
}

impl Caller {
    pub fn on_error(&self, name: &str, call: Call, error: &LockError) {
        self.event("error from", name);
        if let Call::Lookup {
            lookup, started, ..
        } = &call
            && matches!(error, LockError::TimedOut { .. })
            && started.elapsed() >= LOOKUP_TIMEOUT
            && self
                .locks
                .iter()
                .any(|it| it.is_on_call_path && lookup.keys().contains(&it.name))
        {
            self.world.observer().has_reentry_timed_out = true;
        }
        let detail = || format!("{name} failed with {error:?}");
        if self.world.mode == Mode::Nesting || self.is_sick() {
            self.check(
                Property::DocumentedError,
                self.has_cause(call, error),
                detail,
            );
        } else {
            self.check(Property::NoFalseAlarm, self.is_planned(call, error), detail);
        }
    }

    /// Returns whether a program with steady traffic has asked for this error.
    fn is_planned(&self, call: Call, error: &LockError) -> bool {
        match (call, error) {
            (Call::Lookup { lookup, .. }, LockError::Refused(message)) => {
                message == INVALID_KEY && lookup.keys().contains(&INVALID)
            }
            (Call::Lookup { .. }, LockError::TimedOut { .. }) if !self.locks.is_empty() => {
                let gave_way = &mut self.world.observer().gave_way;
                *gave_way += 1;
                self.world.mode == Mode::Cycle && *gave_way == 1
            }
            _ => false,
        }
    }

    fn has_cause(&self, call: Call, error: &LockError) -> bool {
        let state = self.world.state(self.client);
        match error {
            LockError::Closed => state.close_called_at.is_some(),
            LockError::Unavailable(_) => state.is_impaired || self.may_give_up_at_gate(call),
            LockError::Refused(message) => ["needs its own value", "cannot detach", "of memory"]
                .iter()
                .any(|reason| message.contains(reason)),
            LockError::Deadlock => {
                !self.locks.is_empty()
                    || self.in_load_since.is_some()
                    || !self.lineage.owners.is_empty()
            }
            LockError::TimedOut { .. } => self.may_time_out(call),
            LockError::Lost | LockError::Interrupted { .. } => {
                state.is_impaired || self.may_lose_lock(call)
            }
            #[allow(unreachable_patterns, reason = "a new error has no cause yet")]
            _ => false,
        }
    }

    /// A closed gate is a delay. It fails only an acquire that has asked not to wait for long.
    fn may_give_up_at_gate(&self, call: Call) -> bool {
        let Call::Acquire(step) = call else {
            return false;
        };
        let is_impatient = step.fails_fast || !step.is_single_attempt() && step.timeout.is_some();
        is_impatient && self.world.aftermath.lock().unwrap().may_close_gate
    }

    fn may_time_out(&self, call: Call) -> bool {
        match call {
            Call::Acquire(step) => step.timeout.is_some(),
            Call::Clear => false,
            Call::Lookup {
                started,
                nested_waits,
                has_loaded,
                beside_since,
                ..
            } => {
                let waited = started.elapsed();
                // The lookup itself is one of the nested waits.
                let may_be_in_cycle = !self.locks.is_empty()
                    && self.world.observer().nested_waits.started - nested_waits.ended >= 2;
                // A nested load re-enters the read lock of the outer one, and so shares its limit.
                let load_time = self.in_load_since.map_or(waited, |it| it.elapsed());
                // So does a load beside another caller's.
                let load_time = beside_since.map_or(load_time, |it| it.elapsed().max(load_time));
                waited >= LOOKUP_TIMEOUT
                    || (may_be_in_cycle && waited >= MIN_CYCLE_TIME)
                    || (has_loaded && load_time >= self.load_limit())
            }
        }
    }

    /// Returns whether a healthy client can lose a lock here.
    fn may_lose_lock(&self, call: Call) -> bool {
        let is_limited = match call {
            // A detached lock expires unless another client resumes it in time.
            Call::Acquire(step) => step.max_hold.is_some() || step.style == Style::Detach,
            Call::Lookup { .. } | Call::Clear => false,
        };
        // A load's read lock, which its callees re-enter, is taken away after a limit.
        let is_in_slow_load = self.in_load_since.is_some_and(|it| it.elapsed() >= MIN_LOAD_LIMIT);
        // Work that cannot be cancelled goes on after its caller was dropped.
        let is_abandoned =
            matches!(self.world.fault, Some(Fault::DropAfter(_))) && self.is_uncancellable;
        is_limited
            || is_in_slow_load
            || is_abandoned
            || self.locks.iter().any(|lock| lock.has_max_hold)
    }

    fn load_limit(&self) -> Duration {
        self.world.cache_lease.unwrap_or(self.world.lease).max(MIN_LOAD_LIMIT)
    }
}
