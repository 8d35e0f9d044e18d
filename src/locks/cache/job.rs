//! A load that is ready to start, and what happens to its result.

use std::pin::pin;
use std::sync::Arc;

use smallvec::SmallVec;
use tokio::time::Instant;

use super::core::{Core, Options};
use super::flight::{self, FlightLeader, Loaded, Outcome, SharedError, Started};
use super::load::{LoadScope, OnLoss};
use crate::engine::{Generation, GuardView, Load};
use crate::error::LockError;
use crate::locks::guard::Guard;

/// One element for each key of a load, in the order of the keys.
pub type PerKey<T> = SmallVec<[T; 1]>;

/// What a load has found. A key without a value is not cached.
pub type Values<T> = PerKey<Option<Arc<T>>>;

/// A key's read lock, and the generation that its value would be cached in.
pub struct Protection {
    pub guard: Guard,
    pub generation: Option<Generation>,
}

/// The right to load one key.
pub struct LoadKey<T> {
    name: Arc<str>,
    /// `None` if the result is neither shared nor cached.
    pub leader: Option<FlightLeader<T>>,
    /// `None` if the load reads through, without a lock.
    protection: Option<Protection>,
}

/// The fields are dropped in this order.
pub struct LoadJob<T> {
    scope: LoadScope,
    keys: PerKey<LoadKey<T>>,
    core: Arc<Core<T>>,
    on_loss: OnLoss,
    started_at: Instant,
}

impl Protection {
    /// From now on a writer can evict the guard, even if its caller is no longer polled.
    pub fn new(mut guard: Guard, generation: Option<Generation>) -> Self {
        guard.make_reentrant();
        if let Some((holder, id)) = guard.parts[0].view().holder() {
            holder.begin_load(id);
        }
        Self { guard, generation }
    }

    /// Returns `false` if either hold has ended, for example while the caller was not polled.
    pub fn is_intact(&self) -> bool {
        self.guard.is_held() && self.generation.as_ref().is_some_and(Generation::is_current)
    }
}

impl<T> LoadKey<T> {
    pub fn new(
        name: Arc<str>,
        leader: Option<FlightLeader<T>>,
        protection: Option<Protection>,
    ) -> Self {
        Self {
            name,
            leader,
            protection,
        }
    }

    pub fn reads_through(&self) -> bool {
        self.protection.is_none()
    }

    /// Returns `false` if the key was lost to a writer or a follower since it was locked.
    pub fn may_start(&self) -> bool {
        self.read().is_none_or(GuardView::is_held)
            && !self.leader.as_ref().is_some_and(FlightLeader::is_replaced)
    }

    fn read(&self) -> Option<&GuardView> {
        Some(self.protection.as_ref()?.guard.parts[0].view())
    }

    /// Caches the value if it can, and reports to the followers.
    fn finish(self, core: &Core<T>, value: Arc<T>, at: Instant) {
        let was_locked = self.read().is_some_and(GuardView::is_held);
        let Some(leader) = self.leader else {
            return;
        };
        let loaded = Loaded {
            value,
            at,
            was_locked,
        };
        if core.insert(&leader, &loaded, self.protection.filter(|_| was_locked)) {
            leader.finish(Outcome::Value(loaded));
        }
    }
}

impl<T> LoadJob<T> {
    /// `keys` are sorted by name.
    pub fn new(core: Arc<Core<T>>, options: &Options, keys: PerKey<LoadKey<T>>) -> Box<Self> {
        let load = Load::new(core.id(), keys.iter().map(|key| key.name.clone()).collect());
        let started_at = core.locks.session().backend.clock()();
        for key in &keys {
            if let Some(leader) = &key.leader {
                leader.start(Started {
                    load: load.clone(),
                    read: key.read().cloned(),
                    generation: key.protection.as_ref().and_then(|it| it.generation.clone()),
                    at: started_at,
                });
            }
        }
        Box::new(Self {
            scope: LoadScope::new(
                load,
                keys.iter().filter_map(LoadKey::read).cloned().collect(),
            ),
            keys,
            core,
            on_loss: match options.read_through_after {
                Some(_) => OnLoss::Continue,
                None => OnLoss::Fail,
            },
            started_at,
        })
    }

    pub fn leaders(&self) -> PerKey<&FlightLeader<T>> {
        self.keys.iter().filter_map(|key| key.leader.as_ref()).collect()
    }

    /// Calls the function that creates the load's future.
    pub fn start<F>(&self, load: impl FnOnce() -> F) -> F {
        self.scope.enter(load)
    }

    /// Runs the load, caches its values, and reports to the followers. `share` gives them its error.
    pub async fn run<E>(
        self: Box<Self>,
        load: impl Future<Output = Result<Values<T>, E>>,
        share: impl Fn(&E) -> Option<SharedError>,
    ) -> Result<Result<Values<T>, E>, LockError> {
        let mut result =
            flight::drive(&self.leaders(), pin!(self.scope.run(load, self.on_loss))).await;
        if matches!(result, Ok(Ok(_)))
            && self.on_loss == OnLoss::Fail
            && let Some(loss) = self.scope.loss()
        {
            result = Err(loss);
        }
        let Self {
            scope,
            keys,
            core,
            started_at,
            ..
        } = *self;
        drop(scope);
        // A leader that is dropped without an outcome makes its followers start over.
        for (index, key) in keys.into_iter().enumerate() {
            let failure = match &result {
                Ok(Ok(values)) => {
                    if let Some(value) = &values[index] {
                        key.finish(&core, value.clone(), started_at);
                    }
                    continue;
                }
                Ok(Err(error)) => share(error).map(Outcome::LoadFailed),
                Err(LockError::Lost) if key.read().is_some_and(|read| !read.is_held()) => {
                    Some(Outcome::LockFailed(LockError::Lost))
                }
                // This load was too slow for a writer, which says nothing about the followers' own.
                Err(_) => None,
            };
            if let Some((leader, failure)) = key.leader.as_ref().zip(failure) {
                leader.finish(failure);
            }
        }
        result
    }
}
