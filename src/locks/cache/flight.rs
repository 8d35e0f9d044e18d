//! The loads in progress. The first caller for a key leads its *flight*, and the others follow.
//!
//! A caller joins only while the load has not started, or is known to hold its read lock. So no write
//! can have completed between the start of a load and that of a call which receives its result.

use std::any::Any;
use std::collections::HashMap;
use std::pin::pin;
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::{Instant, timeout};

use crate::engine::{Awaited, Frames, HoldView, Load};
use crate::error::LockError;
use crate::locks::lock::Lock;
use crate::runtime::with_timers;
use crate::sync::MutexExt;

/// How often a caller that holds locks checks whether the load is waiting for one of them.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// After this long, any wait of the load may be one for the caller, by way of other holders.
const PATIENCE: Duration = Duration::from_secs(3);

/// A load's error. Callers of one key can have different error types.
pub type SharedError = Arc<dyn Any + Send + Sync>;

pub enum Outcome<T> {
    Value(Arc<T>),
    LoadFailed(SharedError),
    LockFailed(LockError),
}

/// The flights that callers can join, by the name of their lock.
pub struct Flights<T>(Mutex<HashMap<Arc<str>, Follower<T>>>);

pub enum Role<T> {
    Leader(Leader<T>),
    Follower(Follower<T>),
}

/// Dropping it without an outcome makes a follower lead the next flight.
pub struct Leader<T> {
    flights: Arc<Flights<T>>,
    name: Arc<str>,
    outcome: watch::Sender<Option<Outcome<T>>>,
    started: Arc<OnceLock<Started>>,
}

pub struct Follower<T> {
    outcome: watch::Receiver<Option<Outcome<T>>>,
    started: Arc<OnceLock<Started>>,
}

struct Started {
    load: Arc<Load>,
    /// `None` if the load runs without its read lock.
    read: Option<HoldView>,
}

pub enum Followed<T> {
    Finished(Outcome<T>),
    /// There will be no outcome to share.
    Abandoned,
    /// The load may be waiting for this caller, which has to run its own. This is the load's read
    /// lock, which the caller must share if a writer waits for it.
    Blocked(HoldView),
}

impl<T> Flights<T> {
    pub fn new() -> Arc<Self> {
        Arc::new(Self(Mutex::default()))
    }

    pub fn join(self: &Arc<Self>, name: &Arc<str>) -> Role<T> {
        let mut flights = self.0.lock_unpoisoned();
        if let Some(flight) = flights.get(name).filter(|flight| flight.is_joinable()) {
            return Role::Follower(flight.clone());
        }
        let (sender, outcome) = watch::channel(None);
        let started = Arc::<OnceLock<_>>::default();
        let flight = Follower {
            outcome,
            started: started.clone(),
        };
        flights.insert(name.clone(), flight);
        Role::Leader(Leader {
            flights: self.clone(),
            name: name.clone(),
            outcome: sender,
            started,
        })
    }

    /// Keeps later callers out of the flight for `name`, and its value out of the cache.
    pub fn close(&self, name: &str) {
        self.0.lock_unpoisoned().remove(name);
    }

    pub fn close_all(&self) {
        self.0.lock_unpoisoned().clear();
    }
}

impl<T> Leader<T> {
    /// Must be called before the load reads anything.
    pub fn start(&self, load: Arc<Load>, read: Option<HoldView>) {
        let _ = self.started.set(Started { load, read });
    }

    /// Closes the flight if `condition` returns a result. That is atomic with respect to callers who
    /// join or close it. Does nothing if the flight is already closed.
    pub fn close_if<R>(&self, condition: impl FnOnce() -> Option<R>) -> Option<R> {
        let mut flights = self.flights.0.lock_unpoisoned();
        let current = flights.get(&self.name)?;
        if !Arc::ptr_eq(&current.started, &self.started) {
            return None;
        }
        let result = condition()?;
        flights.remove(&self.name);
        Some(result)
    }

    pub fn close(&self) {
        self.close_if(|| Some(()));
    }

    pub fn finish(self, outcome: Outcome<T>) {
        self.close();
        self.outcome.send_replace(Some(outcome));
    }
}

impl<T> Drop for Leader<T> {
    fn drop(&mut self) {
        self.close();
    }
}

impl<T> Follower<T> {
    /// Waits for the outcome. `read` is the lock that the leader acquires.
    pub async fn follow(mut self, read: &Lock) -> Followed<T> {
        if Frames::current().has_caller() {
            let waited = with_timers(pin!(self.wait_unless_blocked(read))).await;
            if let Some(blocked) = waited {
                return blocked.map_or(Followed::Abandoned, Followed::Blocked);
            }
        } else {
            // Like a writer, a follower waits for the leader's read.
            let write = read.as_write();
            let _ = (write.with_deadlock_warning(pin!(self.outcome.changed()))).await;
        }
        let outcome = self.outcome.borrow().clone();
        outcome.map_or(Followed::Abandoned, Followed::Finished)
    }

    /// Returns `None` once the flight has ended. If the load is blocked, returns its read
    /// lock, if it has one. A load that waits for nothing but its data is never abandoned.
    async fn wait_unless_blocked(&mut self, read: &Lock) -> Option<Option<HoldView>> {
        let _following = Frames::record_wait(|| Awaited::OtherLoad);
        let mut acquiring = Frames::record_wait(|| Awaited::Lock(read.display_name()));
        let since = Instant::now();
        let is_held_by_caller = |name: &str| Frames::find(name, |_, _| Some(())).is_some();
        loop {
            timeout(CHECK_INTERVAL, self.outcome.changed())
                .await
                .err()?;
            let Some(Started { load, read }) = self.started.get() else {
                continue;
            };
            acquiring.take();
            if load.awaits_lock(is_held_by_caller)
                || (since.elapsed() >= PATIENCE && load.is_waiting())
            {
                return Some(read.clone());
            }
        }
    }

    fn is_joinable(&self) -> bool {
        let is_trusted = |read: &HoldView| read.is_held() && !read.ticket().needs_revalidation();
        (self.started.get()).is_none_or(|started| started.read.as_ref().is_some_and(is_trusted))
    }
}

impl<T> Clone for Follower<T> {
    fn clone(&self) -> Self {
        Self {
            outcome: self.outcome.clone(),
            started: self.started.clone(),
        }
    }
}

impl<T> Clone for Outcome<T> {
    fn clone(&self) -> Self {
        match self {
            Self::Value(value) => Self::Value(value.clone()),
            Self::LoadFailed(error) => Self::LoadFailed(error.clone()),
            Self::LockFailed(error) => Self::LockFailed(error.clone()),
        }
    }
}
