//! The lookup that both kinds of cache share.
//!
//! On a miss, the caller itself acquires the read lock and starts the load, so the function that
//! starts it can borrow. Only the load's future moves to a task, where the caller cannot cancel it.

use std::convert::Infallible;
use std::panic;
use std::pin::pin;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use futures_util::TryFutureExt;
use smallvec::smallvec;
use tokio::task::AbortHandle;
use tokio::time::{Instant, timeout};
use tracing::Instrument;

use super::error::LoadError;
use super::flight::{Flights, Followed, Leader, Outcome, Role, SharedError};
use super::load::{LoadScope, OnLoss};
use super::metrics::{Metrics, Removal};
use super::store::{Entry, Store};
use crate::engine::{
    CacheRole, CacheStatus, Claim, EndedEntries, Frames, GuardPart, Load, LockEntry, LockTable,
    Session, Volumes,
};
use crate::error::LockError;
use crate::locks::guard::Guard;
use crate::locks::lock::Lock;
use crate::owner::Owner;
use crate::protocol::{Feature, Kind};
use crate::runtime::with_timers;

/// The settings of one handle.
#[derive(Clone, Copy, Default)]
pub struct Options {
    pub lease: Option<Duration>,
    pub max_age: Option<Duration>,
    pub read_through_after: Option<Duration>,
}

/// What the clones of a cache share.
pub struct Core<T> {
    pub store: Store<T>,
    flights: Arc<Flights<T>>,
    ended: Arc<EndedEntries>,
    sweeper: OnceLock<Sweeper>,
    metrics: Metrics,
    /// After `store`, so that the entries are released before their volume leases.
    pub locks: Locks,
}

/// Maps keys to locks.
pub enum Locks {
    /// The only key is the empty string. One hold gains nothing from a volume lease.
    Single(Arc<LockEntry>),
    Keyed {
        table: Arc<LockTable>,
        name: Arc<str>,
        volumes: Volumes,
    },
}

/// The task that frees invalidated values.
struct Sweeper(AbortHandle);

/// One call that has missed.
struct Miss<'a, T> {
    core: &'a Arc<Core<T>>,
    options: &'a Options,
    key: &'a str,
    entry: Arc<LockEntry>,
    read: Lock,
}

/// How a miss ends, unless a lock error ends it.
#[allow(
    clippy::large_enum_variant,
    reason = "it is matched at once, and never stored"
)]
enum Next<T, E> {
    Value(Arc<T>),
    Failed(E),
    Load(Job<T>),
}

/// What a leader has before it loads.
enum Access<T> {
    Revalidated(Arc<T>),
    Locked(Guard),
    ReadThrough,
}

/// A load that is ready to start.
struct Job<T> {
    /// `None` if the result is neither shared nor cached.
    leader: Option<Leader<T>>,
    scope: LoadScope,
    core: Arc<Core<T>>,
    on_loss: OnLoss,
    started_at: Instant,
}

impl Options {
    pub fn apply(&self, lock: Lock) -> Lock {
        match self.lease {
            Some(length) => lock.lease(length),
            None => lock,
        }
    }

    /// Returns how much longer `entry` is young enough.
    pub fn time_left<T>(&self, entry: &Entry<T>) -> Duration {
        self.max_age.map_or(Duration::MAX, |max_age| {
            max_age.saturating_sub(entry.read.ticket.now() - entry.loaded_at)
        })
    }

    fn status<T>(&self, entry: &Entry<T>) -> CacheStatus {
        if self.time_left(entry).is_zero() {
            return CacheStatus::Invalid;
        }
        entry.read.ticket.cache_status()
    }
}

impl Locks {
    pub fn entry(&self, key: &str) -> Arc<LockEntry> {
        match self {
            Self::Single(entry) => entry.clone(),
            Self::Keyed { table, name, .. } => table.entry(format!("{name}:{key}")),
        }
    }

    pub fn name(&self) -> &Arc<str> {
        match self {
            Self::Single(entry) => &entry.name,
            Self::Keyed { name, .. } => name,
        }
    }

    /// Returns where the key starts in the name of its lock.
    fn key_start(&self) -> usize {
        self.name().len() + usize::from(matches!(self, Self::Keyed { .. }))
    }

    fn session(&self) -> &Arc<Session> {
        match self {
            Self::Single(entry) => entry.session(),
            Self::Keyed { table, .. } => &table.session,
        }
    }
}

impl<T> Core<T> {
    pub fn new(locks: Locks, capacity: usize) -> Arc<Self> {
        // A lock's name would be a label without bounds.
        let label = match &locks {
            Locks::Single(_) => &Arc::default(),
            Locks::Keyed { name, .. } => name,
        };
        Arc::new(Self {
            store: Store::new(capacity),
            flights: Flights::new(),
            ended: Arc::default(),
            sweeper: OnceLock::new(),
            metrics: Metrics::new(label),
            locks,
        })
    }

    /// Runs `load` within the caller's future, because it may borrow.
    pub async fn get<E: From<LockError>>(
        self: &Arc<Self>,
        options: &Options,
        key: &str,
        load: impl Future<Output = Result<T, E>>,
    ) -> Result<Arc<T>, E> {
        // No task can free a value that may not be `Send`.
        if self.sweeper.get().is_none() {
            self.sweep();
        }
        if let Some(value) = self.hit(options, key) {
            return Ok(value);
        }
        // Boxed to keep the future of a hit small.
        Box::pin(async {
            // This error type cannot be shared, so a follower loads next.
            let own_error = |_| None::<Infallible>;
            let job = match Miss::new(self, options, key).resolve(own_error).await? {
                Next::Value(value) => return Ok(value),
                Next::Failed(never) => match never {},
                Next::Load(job) => job,
            };
            job.run(load, |_| None).await?
        })
        .await
    }

    pub async fn get_with<E, Fut>(
        self: &Arc<Self>,
        options: &Options,
        key: &str,
        load: impl FnOnce() -> Fut,
    ) -> Result<Arc<T>, LoadError<E>>
    where
        T: Send + Sync + 'static,
        E: Send + Sync + 'static,
        Fut: Future<Output = Result<T, E>> + Send + 'static,
    {
        if let Some(value) = self.hit(options, key) {
            return Ok(value);
        }
        self.sweeper.get_or_init(|| self.spawn_sweeper());
        Box::pin(async {
            let own_error = |error: SharedError| error.downcast().ok();
            let job = match Miss::new(self, options, key).resolve(own_error).await? {
                Next::Value(value) => return Ok(value),
                Next::Failed(error) => return Err(LoadError::Load(error)),
                Next::Load(job) => job,
            };
            let is_shared = job.leader.is_some();
            let load = job.scope.enter(load).map_err(Arc::new);
            let run = job.run(load, |error| Some(error.clone() as SharedError));
            if !is_shared {
                return run.await?.map_err(LoadError::Load);
            }
            let task = self.locks.session().runtime.spawn(run.in_current_span());
            match task.await.map_err(|error| error.try_into_panic()) {
                Ok(result) => result?.map_err(LoadError::Load),
                Err(Ok(payload)) => panic::resume_unwind(payload),
                Err(Err(_)) => Err(LockError::Closed.into()),
            }
        })
        .await
    }

    pub fn invalidate(&self, key: &str) {
        // In this order, because a flight stores its value as it closes.
        self.flights.close(&self.locks.entry(key).name);
        if self.store.remove_if(key, |_| true).is_some() {
            self.metrics.removed(Removal::Manual);
        }
    }

    pub fn clear(&self) {
        self.flights.close_all();
        for _entry in self.store.remove_all() {
            self.metrics.removed(Removal::Manual);
        }
    }

    /// Frees the values whose read locks have ended.
    pub fn sweep(&self) {
        if self.ended.is_empty() {
            return;
        }
        for name in self.ended.take() {
            self.remove_invalid(&Options::default(), &name[self.locks.key_start()..]);
        }
    }

    fn hit(&self, options: &Options, key: &str) -> Option<Arc<T>> {
        // An owner may be writing, in any client.
        if Owner::current().is_some() {
            return None;
        }
        let value = self.valid_value(options, key)?;
        self.metrics.hit();
        Some(value)
    }

    fn valid_value(&self, options: &Options, key: &str) -> Option<Arc<T>> {
        let is_valid = |entry: &Entry<T>| options.status(entry) == CacheStatus::Valid;
        (self.store).find(key, |entry| is_valid(entry).then(|| entry.hit()))
    }

    fn remove_invalid(&self, options: &Options, key: &str) {
        let is_invalid = |entry: &Entry<T>| options.status(entry) == CacheStatus::Invalid;
        if let Some(entry) = self.store.remove_if(key, is_invalid) {
            self.metrics.removed(if entry.read.ticket.is_contended() {
                Removal::Write
            } else if options.time_left(&entry).is_zero() {
                Removal::MaxAge
            } else {
                Removal::Lost
            });
        }
    }

    fn spawn_sweeper(self: &Arc<Self>) -> Sweeper
    where
        T: Send + Sync + 'static,
    {
        let (core, ended) = (Arc::downgrade(self), self.ended.clone());
        let task = self.locks.session().runtime.spawn(async move {
            loop {
                ended.added().await;
                core.upgrade().inspect(|core| core.sweep());
            }
        });
        Sweeper(task.abort_handle())
    }

    fn id(&self) -> usize {
        Arc::as_ptr(&self.ended).addr()
    }
}

impl Drop for Sweeper {
    fn drop(&mut self) {
        self.0.abort();
    }
}

impl<'a, T> Miss<'a, T> {
    fn new(core: &'a Arc<Core<T>>, options: &'a Options, key: &'a str) -> Self {
        core.metrics.miss();
        let entry = core.locks.entry(key);
        Self {
            read: options.apply(Lock::new(Kind::Read, [entry.clone()])),
            core,
            options,
            key,
            entry,
        }
    }

    /// Waits for another caller's result, or until this caller can load. `own_error` accepts the
    /// error of another caller's load.
    async fn resolve<E>(
        self,
        own_error: impl Fn(SharedError) -> Option<E>,
    ) -> Result<Next<T, E>, LockError> {
        self.validate()?;
        // A caller that holds the lock may be halfway through a write, and must not wait for
        // another caller's load, which in turn waits for the lock.
        if self.read.may_reenter() {
            let guard = self.or_read_through(self.read.lock()).await?;
            return Ok(Next::Load(self.job(guard, None)));
        }
        let capabilities = self.entry.session().capabilities();
        capabilities.require(Feature::ContentionEvents)?;
        loop {
            let flight = match self.core.flights.join(&self.entry.name) {
                Role::Leader(leader) => return self.lead(leader).await,
                Role::Follower(flight) => flight,
            };
            match flight.follow(&self.read).await {
                Followed::Finished(Outcome::Value(value)) => return Ok(Next::Value(value)),
                Followed::Finished(Outcome::LockFailed(error)) => return Err(error),
                Followed::Finished(Outcome::LoadFailed(error)) => {
                    if let Some(error) = own_error(error) {
                        return Ok(Next::Failed(error));
                    }
                }
                Followed::Blocked(part) => {
                    return Ok(Next::Load(self.job(Some(self.guard(part)), None)));
                }
                Followed::Abandoned => {}
            }
        }
    }

    fn validate(&self) -> Result<(), LockError> {
        if self.core.store.capacity() == 0 {
            return Err(LockError::Refused(format!(
                "invalid capacity 0 for cache {:?}: expected at least 1",
                self.core.locks.name()
            )));
        }
        let is_own = |load: &Load| load.cache == self.core.id() && load.name == self.entry.name;
        if Frames::current().loads().any(is_own) {
            return Err(LockError::Refused(format!(
                "the load of {:?} needs its own value (break the cycle between the loads)",
                self.entry.name
            )));
        }
        self.read.validate()
    }

    async fn lead<E>(&self, leader: Leader<T>) -> Result<Next<T, E>, LockError> {
        let access = self.or_read_through(self.revalidate_or_lock(&leader)).await;
        let guard = match access.map(|access| access.unwrap_or(Access::ReadThrough)) {
            Ok(Access::Locked(guard)) => Some(guard),
            Ok(Access::ReadThrough) => None,
            Ok(Access::Revalidated(value)) => {
                leader.finish(Outcome::Value(value.clone()));
                return Ok(Next::Value(value));
            }
            Err(error) => {
                leader.finish(Outcome::LockFailed(error.clone()));
                return Err(error);
            }
        };
        Ok(Next::Load(self.job(guard, Some(leader))))
    }

    /// Awaits `access`, or returns `None` if the caller should load without it.
    async fn or_read_through<A>(
        &self,
        access: impl Future<Output = Result<A, LockError>>,
    ) -> Result<Option<A>, LockError> {
        let mut access = pin!(access);
        // A re-entry needs no backend, and must not read past a sibling's write.
        let Some(limit) = (self.options.read_through_after).filter(|_| !self.read.is_reentry())
        else {
            return with_timers(access).await.map(Some);
        };
        if !(self.entry.session().backend).is_connected_for(&self.entry.name) {
            return Ok(None);
        }
        match with_timers(pin!(async { timeout(limit, &mut access).await })).await {
            Ok(Err(LockError::Unavailable(_))) | Err(_) => Ok(None),
            Ok(result) => result.map(Some),
        }
    }

    async fn revalidate_or_lock(&self, leader: &Leader<T>) -> Result<Access<T>, LockError> {
        let (core, options) = (self.core, self.options);
        let renewal = |entry: &Entry<T>| {
            (options.status(entry) == CacheStatus::Unconfirmed).then(|| entry.read.revalidate())
        };
        while let Some(renewal) = core.store.find(self.key, renewal) {
            renewal.await?;
        }
        if let Some(value) = leader.close_if(|| core.valid_value(options, self.key)) {
            return Ok(Access::Revalidated(value));
        }
        core.remove_invalid(options, self.key);

        if let Some(guard) = self.try_covered().await {
            return Ok(Access::Locked(guard));
        }
        // Only an ordinary ticket may queue, and it reports whatever error there is.
        let guard = self.read.clone().dedicated().lock().await?;
        guard.parts[0]
            .view()
            .ticket()
            .set_cache_role(CacheRole::Entry {
                ended: core.ended.clone(),
                volume: None,
            });
        Ok(Access::Locked(self.try_covered().await.unwrap_or(guard)))
    }

    async fn try_covered(&self) -> Option<Guard> {
        let Locks::Keyed { volumes, .. } = &self.core.locks else {
            return None;
        };
        let session = self.entry.session();
        let lease = self.options.lease.unwrap_or(session.config.lease);
        let hold = volumes.try_read(session, &self.entry.name, lease, &self.core.ended);
        Some(self.guard(GuardPart::direct(Claim::dedicated(hold.await?))))
    }

    fn guard(&self, part: GuardPart) -> Guard {
        let token = part.view().token;
        Guard::new(smallvec![part], smallvec![self.entry.clone()], token)
    }

    fn job(&self, guard: Option<Guard>, leader: Option<Leader<T>>) -> Job<T> {
        let scope = LoadScope::new(Load::new(self.core.id(), self.entry.name.clone()), guard);
        if let Some(leader) = &leader {
            leader.start(scope.load.clone(), scope.read().cloned());
        }
        Job {
            leader,
            scope,
            core: self.core.clone(),
            on_loss: match self.options.read_through_after {
                Some(_) => OnLoss::Continue,
                None => OnLoss::Fail,
            },
            started_at: self.entry.session().backend.clock()(),
        }
    }
}

impl<T> Job<T> {
    /// Runs the load, caches its value, and reports to the followers. `share` gives them its error.
    async fn run<E>(
        self,
        load: impl Future<Output = Result<T, E>>,
        share: impl FnOnce(&E) -> Option<SharedError>,
    ) -> Result<Result<Arc<T>, E>, LockError> {
        let result = self.scope.run(load, self.on_loss).await;
        let guard = self.scope.into_guard();
        let is_lost = guard.as_ref().is_some_and(|guard| !guard.is_held());
        let result = match result {
            Ok(Ok(_)) if is_lost && self.on_loss == OnLoss::Fail => Err(LockError::Lost),
            result => result.map(|loaded| loaded.map(Arc::new)),
        };
        let Some(leader) = self.leader else {
            return result;
        };
        let outcome = match &result {
            Ok(Ok(value)) => {
                if let Some(guard) = guard {
                    self.core.insert(&leader, value, guard, self.started_at);
                }
                Some(Outcome::Value(value.clone()))
            }
            Ok(Err(error)) => share(error).map(Outcome::LoadFailed),
            Err(error) => Some(Outcome::LockFailed(error.clone())),
        };
        if let Some(outcome) = outcome {
            leader.finish(outcome);
        }
        result
    }
}

impl<T> Core<T> {
    /// Caches a value, unless a writer is already waiting or it was invalidated during its load.
    fn insert(&self, leader: &Leader<T>, value: &Arc<T>, guard: Guard, loaded_at: Instant) {
        // An entry that has ended must not cost a valid one its place.
        self.sweep();
        let (mut guard, mut ticket) = (Some(guard), None);
        let displaced = leader.close_if(|| {
            let read = guard.take()?.into_cached_read()?;
            ticket = Some(read.ticket.clone());
            let entry = Entry::new(value.clone(), read, self.locks.key_start(), loaded_at);
            Some(self.store.insert(entry))
        });
        if displaced.flatten().is_some() {
            self.metrics.removed(Removal::Evicted);
        }
        // A sweep may have looked for the entry just before it was there.
        if let Some(ticket) = ticket.filter(|ticket| ticket.is_ended()) {
            let key = &ticket.request.lock[self.locks.key_start()..];
            self.remove_invalid(&Options::default(), key);
        }
    }
}
