//! A load that is ready to start, and what happens to its result.

use std::pin::pin;
use std::sync::Arc;

use tokio::time::{Instant, sleep};

use super::load::{LoadScope, PerKey};
use crate::cache::entries::core::Core;
use crate::cache::entries::flight::{self, FlightLeader, Loaded, Outcome, SharedError, Started};
use crate::cache::entries::options::Options;
use crate::cache::entries::protection::Protection;
use crate::engine::Load;
use crate::engine::cache_timing::WRITER_HEAD_START;
use crate::error::LockError;
use crate::runtime::with_timers;

/// What a load has found. A key without a value is not cached.
pub type Values<T> = PerKey<Option<Arc<T>>>;

/// The right to load one key.
pub struct LoadKey<T> {
    pub name: Arc<str>,
    /// `None` if the result is neither shared nor cached.
    pub leader: Option<FlightLeader<T>>,
    /// `None` if the load reads through, without a lock.
    pub protection: Option<Protection>,
}

/// The fields are dropped in this order, so that no caller joins a flight that has lost its locks.
pub struct LoadJob<T> {
    leaders: PerKey<Option<FlightLeader<T>>>,
    scope: LoadScope,
    core: Arc<Core<T>>,
    /// By the clock that leases are measured with.
    started_at: Instant,
}

impl<T> LoadKey<T> {
    /// Returns `false` if the key was lost to a writer or a follower since it was locked.
    pub fn may_start(&self) -> bool {
        self.protection.as_ref().is_none_or(|it| it.guard.is_held())
            && !self.leader.as_ref().is_some_and(FlightLeader::is_replaced)
    }
}

impl<T> LoadJob<T> {
    /// `keys` are sorted by name.
    pub fn new(core: Arc<Core<T>>, options: &Options, keys: PerKey<LoadKey<T>>) -> Self {
        let load = Load::new(core.id(), keys.iter().map(|key| key.name.clone()).collect());
        let (leaders, protections): (PerKey<_>, _) =
            keys.into_iter().map(|key| (key.leader, key.protection)).unzip();
        let scope = LoadScope::new(load, protections, *options);
        let started_at = core.locks.session().backend.clock()();
        for (leader, protection) in leaders.iter().zip(scope.protections()) {
            if let Some(leader) = leader {
                leader.start(Started {
                    load: scope.load.clone(),
                    read: protection.as_ref().map(|it| it.read().clone()),
                    generation: protection.as_ref().and_then(|it| it.generation.clone()),
                    at: started_at,
                    needs_lock: scope.needs_locks(),
                });
            }
        }
        Self {
            leaders,
            scope,
            core,
            started_at,
        }
    }

    pub fn leaders(&self) -> impl Iterator<Item = &FlightLeader<T>> {
        self.leaders.iter().flatten()
    }

    /// Calls the function that creates the load's future.
    pub fn start<F>(&self, load: impl FnOnce() -> F) -> F {
        self.scope.enter(load)
    }

    /// Runs the load, caches its values, and reports to the followers. `share` gives them its error.
    #[expect(
        clippy::manual_async_fn,
        reason = "an `async fn` would store the job twice"
    )]
    pub fn run<E>(
        mut self,
        load: impl Future<Output = Result<Values<T>, E>>,
        share: impl Fn(&E) -> Option<SharedError>,
    ) -> impl Future<Output = Result<Result<Values<T>, E>, LockError>> {
        async move {
            let leaders: PerKey<_> = self.leaders.iter().flatten().collect();
            let source = self.core.lock_source();
            let result = flight::drive(&leaders, pin!(self.scope.run(source, load))).await;
            drop(leaders);
            let error = match result {
                Ok(Ok(values)) => {
                    self.deliver(&values);
                    return Ok(Ok(values));
                }
                Ok(Err(error)) => {
                    for leader in self.leaders() {
                        leader.fail(share(&error), self.scope.load.clone());
                    }
                    return Ok(Err(error));
                }
                Err(error) => error,
            };
            Box::pin(self.cancel()).await;
            Err(error)
        }
    }

    fn deliver(self, values: &Values<T>) {
        let keys = self.leaders.into_iter().zip(self.scope.into_protections());
        for ((leader, protection), value) in keys.zip(values) {
            let Some(leader) = leader else {
                continue;
            };
            let protection = protection.filter(|it| it.guard.is_held());
            let loaded = Loaded {
                value: value.clone(),
                at: self.started_at,
                was_locked: protection.is_some(),
            };
            if self.core.insert(&leader, &loaded, protection) {
                leader.finish(Outcome::Loaded(loaded));
            }
        }
    }

    /// Ends a load that has lost a read lock. The callers of its other keys start over.
    async fn cancel(self) {
        let mut evicted = PerKey::new();
        for (leader, protection) in self.leaders.into_iter().zip(self.scope.into_protections()) {
            match (leader, protection) {
                (Some(leader), Some(it)) if it.read().is_evicted() => evicted.push(leader),
                (Some(leader), Some(it)) if !it.guard.is_held() => {
                    leader.finish(Outcome::LockFailed(LockError::Lost));
                }
                _ => {}
            }
        }
        // These callers start over too, behind the writer: their own loads may be faster.
        if !evicted.is_empty() {
            let head_start = pin!(async { sleep(WRITER_HEAD_START).await });
            let leaders: PerKey<_> = evicted.iter().collect();
            flight::drive(&leaders, pin!(with_timers(head_start))).await;
        }
    }
}
