//! A miss: follow another caller's load, or acquire the read lock and run one.

use std::pin::pin;
use std::sync::Arc;

use tokio::time::Instant;

use super::access::Access;
use super::follow::{FollowResult, Follower};
use super::job::LoadKey;
use super::limits::{GiveUp, LookupLimits};
use super::read_lock::ReadLock;
use crate::cache::entries::core::{Core, Locks};
use crate::cache::entries::flight::{
    self, Flight, FlightLeader, LeaderState, Outcome, Participant, SharedError,
};
use crate::cache::entries::options::Options;
use crate::cache::entries::protection::Protection;
use crate::engine::{CallStack, Load, LockEntry};
use crate::error::{LockError, TimeoutCause};
use crate::locks::Lock;
use crate::locks::{cycle, validate};
use crate::protocol::{Feature, Kind};
use crate::runtime::with_timers;
use crate::sync::atomic::Ordering::Relaxed;
use crate::telemetry;

/// Accepts the error of another caller's load. A closure would give each call site of a lookup its
/// own copy of this module's code.
type OwnError<E> = fn(SharedError) -> Option<E>;

/// One key that a call has missed.
pub struct Miss<'a, T> {
    pub core: &'a Arc<Core<T>>,
    pub options: &'a Options,
    pub key: &'a str,
    pub entry: Arc<LockEntry>,
    pub read: Lock,
    /// All keys of a `get_many_with`, sorted. `None` for a lookup that needs a value for its one key.
    pub batch: Option<&'a [String]>,
    /// The flight that a `get_many_with` has joined while it deals with other keys.
    pub joined: Option<Arc<Flight<T>>>,
    /// By the clock that leases are measured with.
    called_at: Instant,
}

/// How a miss ends, unless a lock error ends it.
#[allow(
    clippy::large_enum_variant,
    reason = "it is never stored, and a box would cost each miss an allocation"
)]
pub enum Next<T, E> {
    Value(Arc<T>),
    Absent,
    Failed(E),
    Load(LoadKey<T>),
}

/// The result of one step as a leader or a follower.
#[allow(clippy::large_enum_variant, reason = "as for `Next`")]
enum Step<T, E> {
    End(Next<T, E>),
    StartOver,
}

/// The result of a wait for the read lock.
pub enum Waited<A> {
    Locked(A),
    /// The caller loads without the lock.
    ReadThrough,
}

impl<'a, T> Miss<'a, T> {
    pub fn new(core: &'a Arc<Core<T>>, options: &'a Options, key: &'a str) -> Self {
        core.metrics.miss();
        let entry = core.locks.entry(key);
        Self {
            read: options.apply(Lock::new(Kind::Read, [entry.clone()])),
            called_at: entry.session().backend.clock()(),
            batch: None,
            joined: None,
            core,
            options,
            key,
            entry,
        }
    }

    /// Like [`resolve`](Self::resolve), for the only key of a call.
    pub async fn resolve_alone<E>(
        &mut self,
        own_error: OwnError<E>,
    ) -> Result<Next<T, E>, LockError> {
        let mut limits = LookupLimits::new(self.options, self.entry.session());
        self.resolve(&mut limits, own_error).await
    }

    /// Waits for another caller's result, or until this caller can load.
    pub async fn resolve<E>(
        &mut self,
        limits: &mut LookupLimits,
        own_error: OwnError<E>,
    ) -> Result<Next<T, E>, LockError> {
        self.validate()?;
        let next = self.wait(limits, own_error).await;
        next.map_err(|error| error.naming(&self.entry.name))
    }

    async fn wait<E>(
        &mut self,
        limits: &mut LookupLimits,
        own_error: OwnError<E>,
    ) -> Result<Next<T, E>, LockError> {
        if self.bypasses_lock() {
            return Ok(Next::Load(self.load_key(None, None)));
        }
        // A caller that holds the lock may be halfway through a write, and must not wait for
        // another caller's load, which in turn waits for the lock.
        if self.read.may_reenter() {
            let protection = match self.within(limits, self.read_lock().lock()).await? {
                Waited::Locked(protection) => Some(protection),
                Waited::ReadThrough => None,
            };
            return Ok(Next::Load(self.load_key(None, protection)));
        }
        self.entry.session().capabilities().require(Feature::ContentionEvents)?;
        loop {
            let joined = self.joined.take().map(Participant::Follower);
            let step = match joined.unwrap_or_else(|| self.join(limits)) {
                Participant::Leader(leader) => self.lead(leader, limits).await?,
                Participant::Follower(flight) => {
                    Box::pin(self.follow(&flight, limits, own_error)).await?
                }
            };
            match step {
                Step::End(next) => return Ok(next),
                Step::StartOver => limits.start_over(),
            }
        }
    }

    /// Returns whether the caller loads alone, and without the read lock.
    ///
    /// Within a transaction, a load can see changes that are then rolled back, so its value must not be
    /// kept. Waiting for the lock could deadlock with a writer that needs the transaction's rows.
    pub fn bypasses_lock(&self) -> bool {
        CallStack::is_in_transaction() && !self.read.is_reentry()
    }

    pub fn join(&self, limits: &LookupLimits) -> Participant<T> {
        let acceptable = |leader: &LeaderState| {
            limits.may_follow() && leader.started.get().is_none_or(|it| self.is_young_enough(it.at))
        };
        self.core.flights.join(&self.entry.name, limits.read_through_at(), acceptable)
    }

    pub fn read_lock(&self) -> ReadLock<'_> {
        ReadLock {
            source: self.core.lock_source(),
            options: self.options,
            entry: &self.entry,
        }
    }

    pub fn validate(&self) -> Result<(), LockError> {
        if self.core.store.capacity() == 0 {
            return Err(LockError::Refused(format!(
                "invalid capacity 0 for cache {:?}: expected at least 1",
                self.core.locks.name()
            )));
        }
        let is_own = |load: &Load| {
            load.cache == self.core.id() && load.names.binary_search(&self.entry.name).is_ok()
        };
        if CallStack::current().loads().any(is_own) {
            return Err(LockError::Refused(format!(
                "the load of {:?} needs its own value (break the cycle between the loads)",
                self.entry.name
            )));
        }
        if let Locks::Keyed { name, .. } = &self.core.locks {
            validate::cache_key(name, self.key)?;
        }
        self.read.validate()
    }

    async fn follow<E>(
        &self,
        flight: &Arc<Flight<T>>,
        limits: &mut LookupLimits,
        own_error: OwnError<E>,
    ) -> Result<Step<T, E>, LockError> {
        let follower = Follower {
            miss: self,
            flight,
            limits,
        };
        let load_alone = |protection| Step::End(Next::Load(self.load_key(None, protection)));
        Ok(match follower.follow().await {
            FollowResult::Finished(Outcome::LockFailed(error)) if !limits.may_read_through() => {
                return Err(error.clone());
            }
            FollowResult::Finished(Outcome::LockFailed(_) | Outcome::Abandoned)
            | FollowResult::Left => Step::StartOver,
            FollowResult::Finished(outcome) => match self.accept(outcome, own_error) {
                Some(next) => Step::End(next),
                None => {
                    tracing::trace!(lock = &*self.entry.name, "a shared load was of no use");
                    limits.on_useless_load();
                    Step::StartOver
                }
            },
            FollowResult::TookOver(leader) => {
                tracing::trace!(lock = &*self.entry.name, "a follower starts a second load");
                // The first load can finish while this one still waits behind a writer.
                let outcome = tokio::select! {
                    biased;
                    step = self.lead(leader, limits) => return step,
                    outcome = flight.outcome() => outcome,
                };
                self.accept(outcome, own_error).map_or(Step::StartOver, Step::End)
            }
            FollowResult::GaveUp(GiveUp::ReadThrough) => load_alone(None),
            FollowResult::GaveUp(GiveUp::TimeOut) => return Err(self.timed_out()),
            FollowResult::LoadBeside(read) => match self.read_lock().lock_beside(&read).await {
                Some(protection) => load_alone(Some(protection)),
                None => Step::StartOver,
            },
        })
    }

    /// Returns the result of another caller's load, if it applies to this caller too.
    pub fn accept<E>(&self, outcome: &Outcome<T>, own_error: OwnError<E>) -> Option<Next<T, E>> {
        match outcome {
            Outcome::Loaded(loaded) => {
                let is_usable = (loaded.was_locked || self.options.read_through_after.is_some())
                    && self.is_young_enough(loaded.at);
                match &loaded.value {
                    _ if !is_usable => None,
                    Some(value) => Some(Next::Value(value.clone())),
                    None => self.batch.map(|_| {
                        tracing::trace!(lock = &*self.entry.name, "sharing an absence");
                        Next::Absent
                    }),
                }
            }
            // The error may be about a key that this caller did not ask for, and may quote it.
            Outcome::LoadFailed { error, load }
                if load.names.iter().all(|it| self.asks_for(it)) =>
            {
                own_error(error.clone()?).map(Next::Failed)
            }
            _ => None,
        }
    }

    async fn lead<E>(
        &self,
        leader: FlightLeader<T>,
        limits: &LookupLimits,
    ) -> Result<Step<T, E>, LockError> {
        let access = {
            let access = pin!(self.within(limits, self.access(&leader)));
            flight::drive(&[&leader], access).await
        };
        let protection = match access {
            // Each follower checks the entry against its own `max_age`.
            Ok(Waited::Locked(Access::Revalidated(value))) => {
                return Ok(Step::End(Next::Value(value)));
            }
            Ok(Waited::Locked(Access::Locked(protection))) => Some(protection),
            Ok(Waited::ReadThrough) => None,
            Err(error) => {
                // In an outage, the callers fail together. Other errors depend on who asks.
                if let LockError::Unavailable(_) = error {
                    leader.finish(Outcome::LockFailed(error.clone()));
                }
                return Err(error);
            }
        };
        // If the caller was not polled for a while, a follower or a writer may have taken its place.
        let key = self.load_key(Some(leader), protection);
        Ok(match key.may_start() {
            true => Step::End(Next::Load(key)),
            false => Step::StartOver,
        })
    }

    /// Awaits `access` for as long as the caller may wait for the read lock.
    pub async fn within<A>(
        &self,
        limits: &LookupLimits,
        access: impl Future<Output = Result<A, LockError>>,
    ) -> Result<Waited<A>, LockError> {
        // A re-entry needs no backend, and must not read past a sibling's write.
        let limits = &match self.read.is_reentry() {
            true => limits.without_read_through(),
            false => *limits,
        };
        let backend = &self.entry.session().backend;
        if limits.may_read_through() && !backend.accepts_requests_for(&self.entry.name) {
            return Ok(Waited::ReadThrough);
        }
        let mut access = pin!(access);
        with_timers(pin!(async {
            tokio::select! {
                biased;
                result = &mut access => match result {
                    Err(error) if limits.may_read_through() => self.read_through_on(error),
                    result => result.map(Waited::Locked),
                },
                give_up = self.give_up(limits) => match give_up {
                    GiveUp::ReadThrough => Ok(Waited::ReadThrough),
                    GiveUp::TimeOut => Err(self.timed_out()),
                },
            }
        }))
        .await
    }

    /// Completes when the caller may no longer wait for the read lock, or would do so forever.
    pub async fn give_up(&self, limits: &LookupLimits) -> GiveUp {
        // The probe of a re-entry would be queued for the caller's own lock.
        let may_be_in_cycle = !self.read.is_reentry();
        tokio::select! {
            biased;
            give_up = limits.reached() => give_up,
            held = cycle::detect(&self.entry), if may_be_in_cycle => {
                if !limits.may_read_through() {
                    telemetry::lookup_gave_way(&self.entry.name, &held);
                }
                limits.give_up()
            }
        }
    }

    /// The arguments were checked before, so a refusal is the backend's, for example over a quota.
    fn read_through_on<A>(&self, error: LockError) -> Result<Waited<A>, LockError> {
        match &error {
            LockError::Unavailable(_) => {}
            LockError::Refused(_) if self.core.is_refused.swap(true, Relaxed) => {}
            LockError::Refused(_) => telemetry::lookups_read_through(&self.entry.name, &error),
            _ => return Err(error),
        }
        Ok(Waited::ReadThrough)
    }

    /// Without a `leader`, the result is neither shared nor cached.
    pub fn load_key(
        &self,
        leader: Option<FlightLeader<T>>,
        protection: Option<Protection>,
    ) -> LoadKey<T> {
        if protection.is_some() && self.core.is_refused.load(Relaxed) {
            self.core.is_refused.store(false, Relaxed);
        }
        LoadKey {
            name: self.entry.name.clone(),
            leader,
            protection,
        }
    }

    fn timed_out(&self) -> LockError {
        let lock = self.entry.name.to_string();
        LockError::TimedOut {
            lock,
            cause: TimeoutCause::Wait,
        }
    }

    /// Returns whether the call includes the key of the lock `name`.
    fn asks_for(&self, name: &str) -> bool {
        let key = &name[self.core.locks.key_start()..];
        self.batch.map_or(key == self.key, |keys| {
            keys.binary_search_by(|it| (**it).cmp(key)).is_ok()
        })
    }

    /// Returns whether a load that started at `loaded_at` satisfies this caller's bounds on its age.
    fn is_young_enough(&self, loaded_at: Instant) -> bool {
        let age = self.called_at - loaded_at;
        age <= self.options.age_limit() && !self.options.is_too_early(loaded_at)
    }
}
