//! Reloads old values in the background.
//!
//! 1. A hit claims its keys, and calls the load's function, which may borrow and so cannot wait.
//! 2. A task tries for a second read lock on each key, through the window like any miss.
//! 3. It checks that the old entries are still valid. The function may have started to read at once,
//!    and only their holds show that nothing was written or cleared before the new ones began.
//! 4. It runs the load like any other, so a writer waits for it, but only until it is slow.
//! 5. Each value replaces the very entry that was claimed. So an invalidation, an eviction or a later
//!    load prevails.
//!
//! A refresh has no flight. A lookup that cannot use the old entry confirms it or loads for itself,
//! and so never waits for a refresh or receives its error. A value that its refreshes fail to replace
//! has a [`Backoff`](crate::cache::entries::refreshes::Backoff), which spaces them out.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::pin::pin;
use std::ptr;
use std::sync::{Arc, Weak};
use std::time::Duration;

use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt, TryFutureExt, stream};
use tokio::time::{Instant, sleep};

use super::job::Values;
use super::load::{LoadScope, PerKey};
use super::many::MAX_CONCURRENT_ATTEMPTS;
use super::read_lock::ReadLock;
use crate::cache::entries::core::{Core, LockSource};
use crate::cache::entries::metrics::Refreshed;
use crate::cache::entries::options::Options;
use crate::cache::entries::protection::Protection;
use crate::cache::entries::store::Entry;
use crate::engine::cache_timing::{SLOW_LOAD, WRITER_HEAD_START};
use crate::engine::{CallStack, Load, Ticket, Validity};
use crate::error::LockError;
use crate::runtime::with_timers;
use crate::sync::MutexExt;

/// How many refreshes one cache runs at once. A batch of keys counts as one.
const MAX_RUNNING: usize = 32;

/// How many of them may be retries, so that keys whose loads always hang leave room for the others.
const MAX_RETRIES: usize = MAX_RUNNING / 2;

/// The right to refresh some keys, until it is dropped.
struct Refresh<T> {
    core: Arc<Core<T>>,
    options: Options,
    /// Sorted by name, and not empty.
    targets: Vec<Target<T>>,
    is_retry: bool,
    /// Before the load's function was called, by the clock that leases are measured with.
    started_at: Instant,
}

struct Target<T> {
    lock: Arc<str>,
    /// Weak, so that a hung refresh keeps neither the old value nor its hold.
    old: Weak<Entry<T>>,
}

/// Erased, so that all call sites of a cache share the code of a refresh.
type BoxedLoad<T> = BoxFuture<'static, Result<Values<T>, Failure>>;

#[derive(Debug, thiserror::Error)]
enum Failure {
    /// The error's type need not be printable.
    #[error("the load returned an error")]
    Load,
    #[error("the load panicked")]
    Panic,
    #[error("it did not finish within {0:?}")]
    Hung(Duration),
    #[error("it was slow, and a writer was waiting")]
    InTheWay,
    #[error(transparent)]
    Lock(#[from] LockError),
}

impl<T: Send + Sync + 'static> Core<T> {
    /// Starts one refresh for those of the sorted `keys` that may have one. `load` receives them.
    #[cold]
    pub fn refresh<E, Fut>(
        self: &Arc<Self>,
        options: &Options,
        keys: &[&str],
        load: impl FnOnce(&[&str]) -> Fut,
    ) where
        E: Send + 'static,
        Fut: Future<Output = Result<Values<T>, E>> + Send + 'static,
    {
        // The function could see changes that are then rolled back.
        if CallStack::is_in_transaction() {
            return;
        }
        let Some(refresh) = Refresh::claim(self, options, keys) else {
            return;
        };
        self.start_sweeper();
        let keys: Vec<_> = refresh.targets.iter().map(|it| refresh.key(it)).collect();
        // The refresh outlives its caller, so it must not capture the caller's locks.
        let start = || CallStack::default().sync_scope(|| load(&keys));
        let load = catch_unwind(AssertUnwindSafe(start)).map_err(|_| Failure::Panic);
        refresh.spawn(load.map(|load| load.map_err(|_| Failure::Load).boxed()));
    }
}

impl<T: Send + Sync + 'static> Refresh<T> {
    fn claim(core: &Arc<Core<T>>, options: &Options, keys: &[&str]) -> Option<Self> {
        let backend = &core.locks.session().backend;
        // A backend near its quota has no room for a second hold.
        if is_closing(core) || backend.is_near_quota() {
            return None;
        }
        let (now, mut targets, mut is_retry) = (backend.clock()(), Vec::new(), false);
        let mut state = core.refreshes.state.lock_unpoisoned();
        if state.running >= MAX_RUNNING {
            return None;
        }
        for key in keys {
            // Another refresh may have ended since the hit.
            targets.extend(core.store.find(key, |entry| {
                let lock = &entry.read.ticket.request.lock;
                let has_room = !entry.backoff.has_attempts() || state.retries < MAX_RETRIES;
                let is_claimed =
                    has_room && options.is_due(entry, now) && state.claimed.insert(lock.clone());
                is_retry |= is_claimed && entry.backoff.has_attempts();
                is_claimed.then(|| Target {
                    lock: lock.clone(),
                    old: Arc::downgrade(entry),
                })
            }));
        }
        if targets.is_empty() {
            return None;
        }
        state.running += 1;
        state.retries += usize::from(is_retry);
        Some(Self {
            core: core.clone(),
            options: *options,
            targets,
            is_retry,
            started_at: now,
        })
    }

    fn spawn(self, load: Result<BoxedLoad<T>, Failure>) {
        let session = self.core.locks.session().clone();
        let lifecycle = session.shutdown.lifecycle().clone();
        let carried = self.core.locks.table().carried();
        session.tasks.runtime().spawn(carried.scope(async move {
            tokio::select! {
                biased;
                () = lifecycle.closed() => {}
                () = self.run(load) => {}
            }
        }));
    }

    async fn run(&self, load: Result<BoxedLoad<T>, Failure>) {
        // The time after which a lookup, too, takes a load for hung.
        let limit = self.options.timeout(self.core.locks.session()) / 2;
        let reload = AssertUnwindSafe(async { self.reload(load?).await }).catch_unwind();
        let result = tokio::select! {
            biased;
            result = reload => result.unwrap_or(Err(Failure::Panic)),
            () = pause(limit) => Err(Failure::Hung(limit)),
        };
        match result {
            Ok(outcome) => self.core.metrics.refreshed(outcome),
            Err(_) if is_closing(&self.core) => {}
            Err(failure) => {
                self.report(&failure);
                // The claim lasts meanwhile. A writer that has stepped aside for this refresh would
                // otherwise find the next, and many keys could ask a failing source at any rate.
                pause(WRITER_HEAD_START).await;
            }
        }
    }

    async fn reload(&self, load: BoxedLoad<T>) -> Result<Refreshed, Failure> {
        let keys = Vec::from_iter(self.targets.iter().map(|it| self.key(it)));
        let protections = try_lock_all(self.core.lock_source(), &self.options, keys).await;
        let unwritten: Vec<_> = self.targets.iter().map(|it| self.is_still_valid(it)).collect();
        if protections.iter().any(Option::is_none) || !unwritten.contains(&true) {
            return Ok(Refreshed::Skipped);
        }
        let names = self.targets.iter().map(|it| it.lock.clone()).collect();
        let mut scope = LoadScope::new(Load::new(self.core.id(), names), protections, self.options);
        let holds = scope.protections().iter().flatten().map(|it| it.read().ticket());
        let blocks_a_writer = blocks_a_writer(holds.collect());
        let values = tokio::select! {
            biased;
            values = scope.run(self.core.lock_source(), load) => values??,
            () = blocks_a_writer => return Err(Failure::InTheWay),
        };
        let results = values.into_iter().zip(scope.into_protections()).zip(unwritten);
        for (target, ((value, protection), is_unwritten)) in self.targets.iter().zip(results) {
            if let Some(protection) = protection.filter(|it| is_unwritten && it.guard.is_held()) {
                tracing::trace!(lock = &*target.lock, "a refresh has loaded a value");
                let (is_old, at) = (|entry: &Entry<T>| target.is(entry), self.started_at);
                self.core.replace(self.key(target), is_old, value, protection, at);
            }
        }
        Ok(Refreshed::Loaded)
    }

    fn is_still_valid(&self, target: &Target<T>) -> bool {
        let is_valid = |entry: &Entry<T>| Options::any_age().validity(entry) == Validity::Valid;
        self.core.store.find(self.key(target), |it| Some(target.is(it) && is_valid(it)))
            == Some(true)
    }

    fn key<'a>(&self, target: &'a Target<T>) -> &'a str {
        &target.lock[self.core.locks.key_start()..]
    }

    fn report(&self, failure: &Failure) {
        self.core.metrics.refreshed(Refreshed::Failed);
        self.core.refreshes.log.failed(&self.targets[0].lock, failure);
    }
}

impl<T> Drop for Refresh<T> {
    fn drop(&mut self) {
        for old in self.targets.iter().filter_map(|it| it.old.upgrade()) {
            old.backoff.extend(old.read.ticket.now() - old.loaded_at);
        }
        let mut state = self.core.refreshes.state.lock_unpoisoned();
        state.running -= 1;
        state.retries -= usize::from(self.is_retry);
        for target in &self.targets {
            state.claimed.remove(&target.lock);
        }
    }
}

impl<T> Target<T> {
    fn is(&self, entry: &Entry<T>) -> bool {
        ptr::eq(entry, self.old.as_ptr())
    }
}

fn try_lock_all<'a>(
    source: LockSource<'a>,
    options: &'a Options,
    keys: Vec<&'a str>,
) -> BoxFuture<'a, PerKey<Option<Protection>>> {
    let attempts: Vec<_> = keys.iter().map(|key| try_lock(source, options, key).boxed()).collect();
    stream::iter(attempts).buffered(MAX_CONCURRENT_ATTEMPTS).collect().boxed()
}

async fn try_lock(source: LockSource<'_>, options: &Options, key: &str) -> Option<Protection> {
    let read_lock = ReadLock {
        source,
        options,
        entry: &source.locks.entry(key),
    };
    // No miss may have checked this handle's lease.
    read_lock.plain().validate().ok()?;
    read_lock.try_lock().await
}

/// Completes once a refresh with these holds is slow, and a writer waits for it. That writer would
/// otherwise step aside, and a lookup could start a second hung load in its way.
fn blocks_a_writer(holds: Vec<Arc<Ticket>>) -> BoxFuture<'static, ()> {
    Box::pin(async move {
        pause(SLOW_LOAD).await;
        FuturesUnordered::from_iter(holds.iter().map(|hold| hold.wanted())).next().await;
    })
}

/// `close` never waits for a refresh, even if it waits for the caller.
fn is_closing<T>(core: &Core<T>) -> bool {
    core.locks.session().shutdown.lifecycle().is_closing()
}

async fn pause(length: Duration) {
    with_timers(pin!(async { sleep(length).await })).await;
}
