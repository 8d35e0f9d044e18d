//! An outermost guard and its re-entries: their [`Record`], and the backend's hold.
//!
//! Every change goes through [`Holder::update`], which carries out the record's decisions. The
//! hold is released when the record ends, however many references to the holder remain.

mod entry;
mod loads;
mod loan;
mod mode;
mod tokens;

use std::collections::BTreeMap;
use std::mem;
use std::sync::{Arc, Mutex, MutexGuard, Weak};
use std::time::Duration;

use futures_util::future::BoxFuture;
use tokio::sync::{Mutex as AsyncMutex, Notify};
use tokio::time::Instant;

pub use entry::{Entered, Rejection};
pub use tokens::{TokenGroup, TokenRaise};

use super::record::{Effects, Entrant, GuardId, LevelId, Mode, Record};
use super::runner::Runner;
use crate::engine::lease::owned::{KeptCopy, OwnedTicket};
use crate::engine::local::claim::Claim;
use crate::engine::session::Session;
use crate::engine::session::deadlines::{Deadline, Expiring};
use crate::engine::session::ticket::{PinnedTicket, Ticket};
use crate::error::{LockError, LossReason, quote};
use crate::owner::Owner;
use crate::protocol::{Feature, Kind};
use crate::sync::MutexExt;
use crate::telemetry;

pub struct Holder {
    pub session: Arc<Session>,
    pub name: Arc<str>,
    /// The kind of the first guard, which says whether this is a semaphore or a read/write lock.
    pub kind: Kind,
    state: Mutex<State>,
    /// Notified when the record has settled, or ended.
    settled: Notify,
    /// Held while the write hold is being replaced with a read hold.
    converting: AsyncMutex<()>,
}

struct State {
    record: Record,
    /// `None` once the record has ended.
    claim: Option<Claim>,
    /// The ticket of `claim`, which outlasts it to explain a loss.
    ticket: Arc<Ticket>,
    /// The token of the outermost acquire, or of the latest upgrade.
    granted_token: i64,
    /// The same, or a higher one that a multi-lock has raised the name to.
    token: i64,
    token_groups: Vec<Weak<TokenGroup>>,
    loans: BTreeMap<LevelId, Arc<loan::LentHold>>,
    kept_copy: Option<Arc<KeptCopy>>,
    /// When the watchdog advances the record next, so that a hung task cannot keep the lock.
    next_deadline: Option<Deadline>,
    loads: loads::Loads,
}

/// The holds of a holder that has just ended. Dropping them releases them.
pub struct Remains {
    // First, so that a detach finds them gone.
    pub loans: Vec<OwnedTicket>,
    pub claim: Claim,
}

/// How a guard has left its holder.
pub struct Departure {
    pub was_held: bool,
    pub remains: Option<Remains>,
    /// The guard was the last writer, and readers remain.
    pub needs_conversion: bool,
}

impl Holder {
    /// Starts a holder, and returns its first guard. `token` is the one that the guard reports.
    pub fn new(claim: Claim, entrant: Entrant, token: i64) -> (Arc<Self>, GuardId) {
        let OwnedTicket {
            session, ticket, ..
        } = claim.hold();
        let can_lend = session.capabilities().supports(Feature::Assign);
        let (record, guard) = Record::new(entrant, can_lend);
        let holder = Arc::new(Self {
            session: session.clone(),
            name: ticket.request.lock.clone(),
            kind: ticket.request.kind,
            settled: Notify::new(),
            converting: AsyncMutex::new(()),
            state: Mutex::new(State {
                record,
                ticket: ticket.clone(),
                granted_token: claim.hold().token,
                claim: Some(claim),
                token,
                token_groups: Vec::new(),
                loans: BTreeMap::new(),
                kept_copy: None,
                next_deadline: None,
                loads: loads::Loads::None,
            }),
        });
        if entrant.deadline.is_some() {
            holder.expire_guards();
        }
        (holder, guard)
    }

    /// Returns whether a request of this kind, for the same name, can re-enter this holder.
    pub fn is_same_lock(&self, requested: Kind) -> bool {
        if self.kind.is_semaphore() || requested.is_semaphore() {
            return self.kind == requested;
        }
        self.kind.is_read_write() == requested.is_read_write()
            || !self.supports(Feature::SeparateKinds)
    }

    /// Returns the ticket for observing it. A request needs [`pin_ticket`](Self::pin_ticket).
    pub fn ticket(&self) -> Arc<Ticket> {
        self.state().ticket.clone()
    }

    /// Returns the ticket for use in a request.
    pub fn pin_ticket(&self) -> PinnedTicket {
        self.ticket().pin()
    }

    pub fn is_held(&self) -> bool {
        self.state().is_held()
    }

    /// Returns whether `guard` is valid, apart from its deadline.
    pub fn is_held_by(&self, guard: GuardId) -> bool {
        self.state().is_held_by(guard)
    }

    /// Returns how long `guard` stays valid without a renewal, apart from its deadline.
    pub fn remaining(&self, guard: GuardId) -> Duration {
        let state = self.state();
        if state.record.contains(guard) {
            state.ticket.remaining()
        } else {
            Duration::ZERO
        }
    }

    /// Returns whether anything waits for the lock: a sibling, another task or another client.
    pub fn is_awaited(&self) -> bool {
        let state = self.state();
        state.record.has_waiters()
            || state.ticket.wanted_for().is_some()
            || matches!(&state.claim, Some(Claim::Turn(turn)) if turn.has_successor())
    }

    /// Returns the mode in which `owner` holds the lock, if it does.
    pub fn mode_of(&self, owner: &Owner) -> Option<Mode> {
        let state = self.state();
        state.record.mode_of(owner).filter(|_| state.is_held())
    }

    pub fn inspect<T>(&self, query: impl FnOnce(&Record) -> T) -> T {
        query(&self.state().record)
    }

    pub fn set_runner(&self, guard: GuardId, runner: Runner) {
        self.state().record.set_runner(guard, runner);
    }

    pub fn set_deadline(self: &Arc<Self>, guard: GuardId, deadline: Option<Instant>) {
        self.update(|state| state.record.set_deadline(guard, deadline));
    }

    /// Adds a guard that is identical to `guard`, if that is still valid.
    pub fn share(self: &Arc<Self>, guard: GuardId) -> Option<GuardId> {
        self.update(|state| state.record.share(guard))
    }

    pub fn leave(self: &Arc<Self>, guard: GuardId) -> Departure {
        let ((was_held, needs_conversion), remains) = self.transition(|state| {
            let was_held = state.is_held_by(guard);
            let was_too_strong = state.record.is_held_too_strongly();
            state.record.leave(guard);
            (
                was_held,
                !was_too_strong && state.record.is_held_too_strongly(),
            )
        });
        Departure {
            was_held,
            remains,
            needs_conversion,
        }
    }

    /// Ends the holder without releasing it, if `guard` is its only guard and holds it in `mode`.
    pub fn dissolve(self: &Arc<Self>, guard: GuardId, mode: Mode) -> Option<Claim> {
        let (is_sole, remains) = self.transition(|state| {
            let is_sole = state.record.is_only_guard(guard) && state.record.held() == mode;
            if is_sole {
                state.record.leave(guard);
            }
            is_sole
        });
        remains.filter(|_| is_sole).map(|remains| remains.claim)
    }

    /// Acquires a second hold, even if the holder replaces its own in the meantime.
    pub fn duplicate(&self, kind: Kind) -> BoxFuture<'_, Result<OwnedTicket, LockError>> {
        Box::pin(async move {
            loop {
                let ticket = self.pin_ticket();
                match OwnedTicket::duplicate(&self.session, &ticket, kind).await {
                    Err(LockError::Lost) if ticket.sequence != self.ticket().sequence => {}
                    result => return result,
                }
            }
        })
    }

    /// Like [`duplicate`](Self::duplicate), but a refusal beside an intact hold is `Unavailable`.
    /// `keep_for` must not use this, because a retry would repeat work that has finished.
    async fn duplicate_retryably(&self, kind: Kind) -> Result<OwnedTicket, LockError> {
        match self.duplicate(kind).await {
            Err(LockError::Lost) if self.is_held() => Err(LockError::Unavailable(format!(
                "it has not granted a second hold on lock {}, whose first hold is intact",
                quote(&self.name)
            ))),
            result => result,
        }
    }

    pub fn kept_copy(&self) -> Option<Arc<KeptCopy>> {
        self.state().kept_copy.clone()
    }

    pub fn set_kept_copy(&self, copy: KeptCopy) {
        self.state().kept_copy = Some(Arc::new(copy));
    }

    fn supports(&self, feature: Feature) -> bool {
        self.session.capabilities().supports(feature)
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock_unpoisoned()
    }

    /// Ends the guards that have reached their `max_hold` or another deadline, and schedules the next.
    fn expire_guards(self: &Arc<Self>) {
        self.update(|state| state.record.expire(|| self.session.backend.clock()()));
    }

    /// Changes the state, and releases the lock if that ends the record.
    fn update<T>(self: &Arc<Self>, change: impl FnOnce(&mut State) -> T) -> T {
        self.transition(change).0
    }

    /// Changes the state and carries out the effects. Returns the holds if that ends the record.
    fn transition<T>(
        self: &Arc<Self>,
        change: impl FnOnce(&mut State) -> T,
    ) -> (T, Option<Remains>) {
        let now = || self.session.backend.clock()();
        let mut state = self.state();
        let was_too_strong = state.record.is_held_too_strongly();
        state.record.expire(now);
        let output = change(&mut state);
        let must_convert = !was_too_strong && state.record.is_held_too_strongly();
        let Some(effects) =
            state.record.advance(now).or_else(|| must_convert.then(Effects::default))
        else {
            return (output, None);
        };
        (output, self.carry_out(state, effects, must_convert))
    }

    fn carry_out(
        self: &Arc<Self>,
        mut state: MutexGuard<State>,
        effects: Effects,
        must_convert: bool,
    ) -> Option<Remains> {
        let remains = state.take_remains();
        let token = state.token;
        if remains.is_some() {
            self.cancel_deadline(&mut state);
        } else if let Some(at) = effects.next_deadline {
            self.advance_by(&mut state, at);
        }
        drop(state);

        if effects.has_expired {
            telemetry::lock_lost(&self.name, token, LossReason::MaxHold);
        }
        if effects.has_settled || remains.is_some() {
            self.settled.notify_waiters();
        }
        if must_convert {
            // After a failure the write hold stays, which also protects the readers.
            self.spawn_conversion();
        }
        for recall in effects.recalls.into_iter().filter(|_| remains.is_none()) {
            self.session.tasks.spawn(self.clone().recall(recall));
        }
        for waker in effects.wakers {
            waker.wake();
        }
        remains
    }

    /// Makes the watchdog advance the record at `at`, unless it will do so earlier.
    fn advance_by(self: &Arc<Self>, state: &mut State, at: Instant) {
        if state.next_deadline.is_none_or(|next| at < next.at) {
            self.cancel_deadline(state);
            let target: Weak<Self> = Arc::downgrade(self);
            state.next_deadline = Some(self.session.renewals.deadlines().insert(at, target));
        }
    }

    fn cancel_deadline(&self, state: &mut State) {
        if let Some(deadline) = state.next_deadline.take() {
            self.session.renewals.deadlines().remove(deadline);
        }
    }
}

impl Expiring for Holder {
    fn on_deadline(self: Arc<Self>, deadline: Deadline) {
        self.state().next_deadline.take_if(|next| *next == deadline);
        self.expire_guards();
        self.evict_overdue_loads();
    }
}

impl State {
    fn is_held(&self) -> bool {
        !self.record.is_ended() && self.ticket.is_held()
    }

    fn is_held_by(&self, guard: GuardId) -> bool {
        self.record.contains(guard) && self.ticket.is_held()
    }

    fn take_remains(&mut self) -> Option<Remains> {
        let claim = self.claim.take_if(|_| self.record.is_ended())?;
        let loans = mem::take(&mut self.loans).into_values();
        Some(Remains {
            // A task that has locked one finds the record ended, and releases it.
            loans: loans.filter_map(|lent| lent.try_lock().ok()?.take()).collect(),
            claim,
        })
    }

    /// Puts `claim` in place of the current one, which the caller must release outside the mutex.
    fn replace_claim(&mut self, claim: Claim) -> Option<Claim> {
        self.ticket = claim.ticket().clone();
        self.record.set_held(self.ticket.request.kind.into());
        self.claim.replace(claim)
    }
}
