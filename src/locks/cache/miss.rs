//! A miss: follow another caller's load, or acquire the read lock and run one.

use std::pin::pin;
use std::sync::Arc;

use tokio::time::Instant;

use super::access::Access;
use super::core::{Core, Options};
use super::flight::{self, Flight, FlightLeader, Outcome, Participant, SharedError, Started};
use super::follow::{FollowResult, Follower};
use super::job::{LoadKey, Protection};
use super::patience::{GiveUp, Patience};
use crate::engine::{Frames, Load, LockEntry};
use crate::error::LockError;
use crate::locks::guard::Guard;
use crate::locks::lock::Lock;
use crate::protocol::{Feature, Kind};
use crate::runtime::with_timers;

/// One key that a call has missed.
pub struct Miss<'a, T> {
    pub core: &'a Arc<Core<T>>,
    pub options: &'a Options,
    pub key: &'a str,
    pub entry: Arc<LockEntry>,
    pub read: Lock,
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
    Failed(E),
    Load(LoadKey<T>),
}

impl<'a, T> Miss<'a, T> {
    pub fn new(core: &'a Arc<Core<T>>, options: &'a Options, key: &'a str) -> Self {
        core.metrics.miss();
        let entry = core.locks.entry(key);
        Self {
            read: options.apply(Lock::new(Kind::Read, [entry.clone()])),
            called_at: entry.session().backend.clock()(),
            core,
            options,
            key,
            entry,
        }
    }

    /// Waits for another caller's result, or until this caller can load. `own_error` accepts the
    /// error of another caller's load.
    pub async fn resolve<E>(
        &self,
        own_error: impl Fn(SharedError) -> Option<E>,
    ) -> Result<Next<T, E>, LockError> {
        self.validate()?;
        self.wait(own_error).await.map_err(|error| error.naming(&self.entry.name))
    }

    async fn wait<E>(
        &self,
        own_error: impl Fn(SharedError) -> Option<E>,
    ) -> Result<Next<T, E>, LockError> {
        let mut patience = self.patience();
        // A caller that holds the lock may be halfway through a write, and must not wait for
        // another caller's load, which in turn waits for the lock.
        if self.read.may_reenter() {
            // A re-entry needs no backend, and must not read past a sibling's write.
            if self.read.is_reentry() {
                patience.forbid_read_through();
            }
            let guard = self.within(&patience, self.read.lock()).await?;
            return Ok(Next::Load(self.unshared(guard)));
        }
        let capabilities = self.entry.session().capabilities();
        capabilities.require(Feature::ContentionEvents)?;
        loop {
            let next = match self.join(&patience) {
                Participant::Leader(leader) => self.lead(leader, &patience).await?,
                Participant::Follower(flight) => {
                    Box::pin(self.follow(&flight, &mut patience, &own_error)).await?
                }
            };
            if let Some(next) = next {
                return Ok(next);
            }
        }
    }

    pub fn patience(&self) -> Patience {
        Patience::new(self.entry.name.clone(), self.options, self.entry.session())
    }

    pub fn join(&self, patience: &Patience) -> Participant<T> {
        let acceptable = |load: &Started| self.is_young_enough(load.at);
        self.core.flights.join(&self.entry.name, patience.read_through_at(), acceptable)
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
        if Frames::current().loads().any(is_own) {
            return Err(LockError::Refused(format!(
                "the load of {:?} needs its own value (break the cycle between the loads)",
                self.entry.name
            )));
        }
        self.read.validate()
    }

    /// Returns `None` if the caller has to start over.
    async fn follow<E>(
        &self,
        flight: &Arc<Flight<T>>,
        patience: &mut Patience,
        own_error: impl Fn(SharedError) -> Option<E>,
    ) -> Result<Option<Next<T, E>>, LockError> {
        let may_read_through = patience.may_read_through();
        let follower = Follower {
            flights: &self.core.flights,
            flight,
            read: &self.read,
            patience,
        };
        Ok(match follower.follow().await {
            FollowResult::Finished(Outcome::Value(loaded)) => {
                let is_usable =
                    (loaded.was_locked || may_read_through) && self.is_young_enough(loaded.at);
                is_usable.then(|| Next::Value(loaded.value.clone()))
            }
            FollowResult::Finished(Outcome::LoadFailed(error)) => {
                own_error(error.clone()).map(Next::Failed)
            }
            FollowResult::Finished(Outcome::LockFailed(error)) if !may_read_through => {
                return Err(error.clone());
            }
            FollowResult::Finished(_) | FollowResult::Left => None,
            FollowResult::TookOver(leader) => self.lead(leader, patience).await?,
            FollowResult::GaveUp(GiveUp::ReadThrough) => Some(Next::Load(self.unshared(None))),
            FollowResult::GaveUp(GiveUp::Fail(error)) => return Err(error),
            FollowResult::Blocked(read) => {
                let guard = self.read_beside(&read).await;
                guard.map(|guard| Next::Load(self.unshared(Some(guard))))
            }
        })
    }

    /// Returns `None` if the caller has to start over.
    async fn lead<E>(
        &self,
        leader: FlightLeader<T>,
        patience: &Patience,
    ) -> Result<Option<Next<T, E>>, LockError> {
        let access = {
            let access = pin!(self.within(patience, self.access(&leader)));
            flight::drive(&[&leader], access).await
        };
        let protection = match access {
            // Each follower checks the entry against its own `max_age`.
            Ok(Some(Access::Revalidated(value))) => return Ok(Some(Next::Value(value))),
            // The caller was set aside for a while, and its successor has probably loaded the value.
            Ok(_) if leader.is_replaced() => return Ok(None),
            // Or it was set aside while it checked a lapsed entry, and a writer has evicted it.
            Ok(Some(Access::Locked(protection))) if !protection.guard.is_held() => return Ok(None),
            Ok(Some(Access::Locked(protection))) => Some(protection),
            Ok(None) => None,
            Err(error) => {
                // In an outage, the callers fail together. Other errors depend on who asks.
                if let LockError::Unavailable(_) = error {
                    leader.finish(Outcome::LockFailed(error.clone()));
                }
                return Err(error);
            }
        };
        let name = self.entry.name.clone();
        Ok(Some(Next::Load(LoadKey::new(
            name,
            Some(leader),
            protection,
        ))))
    }

    /// Awaits `access`, or returns `None` if the caller should load without it.
    pub async fn within<A>(
        &self,
        patience: &Patience,
        access: impl Future<Output = Result<A, LockError>>,
    ) -> Result<Option<A>, LockError> {
        let backend = &self.entry.session().backend;
        if patience.may_read_through() && !backend.is_connected_for(&self.entry.name) {
            return Ok(None);
        }
        let mut access = pin!(access);
        with_timers(pin!(async {
            tokio::select! {
                biased;
                result = &mut access => match result {
                    Err(LockError::Unavailable(_)) if patience.may_read_through() => Ok(None),
                    result => result.map(Some),
                },
                give_up = patience.exhausted() => match give_up {
                    GiveUp::ReadThrough => Ok(None),
                    GiveUp::Fail(error) => Err(error),
                },
            }
        }))
        .await
    }

    /// Prepares a load whose result is neither shared nor cached.
    pub fn unshared(&self, guard: Option<Guard>) -> LoadKey<T> {
        let protection = guard.map(|guard| Protection::new(guard, None));
        LoadKey::new(self.entry.name.clone(), None, protection)
    }

    /// Returns whether a load that started at `loaded_at` satisfies this caller's `max_age`.
    fn is_young_enough(&self, loaded_at: Instant) -> bool {
        let age = self.called_at - loaded_at;
        self.options.max_age.is_none_or(|max_age| age <= max_age)
    }
}
