//! A miss: follow another caller's load, or acquire the read lock and run one.

use std::pin::pin;
use std::sync::Arc;

use smallvec::smallvec;
use tokio::time::{Instant, timeout};

use super::core::{Core, Locks, Options};
use super::flight::{Followed, Leader, Outcome, Role, SharedError};
use super::load::{LoadScope, OnLoss};
use super::store::Entry;
use crate::engine::{CacheRole, CacheStatus, Claim, Frames, GuardPart, Load, LockEntry};
use crate::error::LockError;
use crate::locks::guard::Guard;
use crate::locks::lock::Lock;
use crate::protocol::{Feature, Kind};
use crate::runtime::with_timers;

/// One call that has missed.
pub struct Miss<'a, T> {
    core: &'a Arc<Core<T>>,
    options: &'a Options,
    key: &'a str,
    entry: Arc<LockEntry>,
    read: Lock,
}

/// How a miss ends, unless a lock error ends it.
pub enum Next<T, E> {
    Value(Arc<T>),
    Failed(E),
    Load(Box<Job<T>>),
}

/// What a leader has before it loads.
enum Access<T> {
    Revalidated(Arc<T>),
    Locked(Guard),
    ReadThrough,
}

/// A load that is ready to start.
pub struct Job<T> {
    /// `None` if the result is neither shared nor cached.
    leader: Option<Leader<T>>,
    scope: LoadScope,
    core: Arc<Core<T>>,
    on_loss: OnLoss,
    started_at: Instant,
}

impl<'a, T> Miss<'a, T> {
    pub fn new(core: &'a Arc<Core<T>>, options: &'a Options, key: &'a str) -> Self {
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
    pub async fn resolve<E>(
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
                Followed::Blocked(read) => {
                    // A shared lock could not be cached, which matters only if no writer waits.
                    let own = self
                        .read
                        .clone()
                        .dedicated()
                        .try_lock()
                        .await
                        .ok()
                        .flatten();
                    let shared = || GuardPart::share(&read).map(|part| self.guard(part));
                    if let Some(guard) = own.or_else(shared) {
                        return Ok(Next::Load(self.job(Some(guard), None)));
                    }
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

    fn job(&self, guard: Option<Guard>, leader: Option<Leader<T>>) -> Box<Job<T>> {
        let scope = LoadScope::new(Load::new(self.core.id(), self.entry.name.clone()), guard);
        if let Some(leader) = &leader {
            leader.start(scope.load.clone(), scope.read().cloned());
        }
        Box::new(Job {
            leader,
            scope,
            core: self.core.clone(),
            on_loss: match self.options.read_through_after {
                Some(_) => OnLoss::Continue,
                None => OnLoss::Fail,
            },
            started_at: self.entry.session().backend.clock()(),
        })
    }
}

impl<T> Job<T> {
    pub fn is_shared(&self) -> bool {
        self.leader.is_some()
    }

    /// Calls the function that creates the load's future.
    pub fn start<F>(&self, load: impl FnOnce() -> F) -> F {
        self.scope.enter(load)
    }

    /// Runs the load, caches its value, and reports to the followers. `share` gives them its error.
    pub async fn run<E>(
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
                if let Some(guard) = guard.filter(|_| !is_lost) {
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
