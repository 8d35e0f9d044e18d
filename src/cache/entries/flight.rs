//! The loads in progress. The first caller for a key leads its *flight*, and the others follow.
//!
//! A caller joins only while the load has not started, or is known to hold its read lock. So no write
//! can have completed between the start of a load and that of a call which receives its result. It
//! may also join a load that was cancelled for a writer, because that one shares no result.
//!
//! A follower can take over from a leader that is stuck. The former leader may still finish first,
//! and its value then counts if it has held its read lock throughout.

use std::any::Any;
use std::collections::HashMap;
use std::future::poll_fn;
use std::pin::Pin;
use std::sync::{Arc, Mutex, OnceLock};
use std::task::Waker;

use tokio::sync::Notify;
use tokio::time::Instant;

use crate::engine::cache_timing::UNPOLLED_TIME;
use crate::engine::{Generation, GuardView, Load};
use crate::error::LockError;
use crate::sync::MutexExt;

/// A load's error. Callers of one key can have different error types.
pub type SharedError = Arc<dyn Any + Send + Sync>;

pub enum Outcome<T> {
    Loaded(Loaded<T>),
    LoadFailed {
        /// `None` if the error's type cannot be shared.
        error: Option<SharedError>,
        /// Any of its keys may have caused the error.
        load: Arc<Load>,
    },
    LockFailed(LockError),
    /// There is nothing to share, so the followers start over.
    Abandoned,
}

pub struct Loaded<T> {
    /// `None` if the load has left the key out.
    pub value: Option<Arc<T>>,
    /// When the load started, by the clock that leases are measured with.
    pub at: Instant,
    /// The read lock was held until the load finished.
    pub was_locked: bool,
}

/// The flights that callers can join, by the name of their lock.
pub struct Flights<T>(Mutex<HashMap<Arc<str>, Arc<Flight<T>>>>);

pub struct Flight<T> {
    name: Arc<str>,
    /// That of the current leader.
    attempt: Mutex<Arc<LeaderState>>,
    outcome: OnceLock<Outcome<T>>,
    ended: Notify,
}

/// What the followers know about one leader.
pub struct LeaderState {
    /// How many leaders the flight had before this one.
    pub predecessors: u32,
    /// When the leader stops waiting for the read lock, and loads without it.
    pub read_through_at: Option<Instant>,
    pub started: OnceLock<Started>,
    polling: Mutex<Polling>,
}

pub struct Started {
    pub load: Arc<Load>,
    /// `None` if the load runs without its read lock.
    pub read: Option<GuardView>,
    /// `None` if the cache could be cleared without this client noticing.
    pub generation: Option<Generation>,
    /// By the clock that leases are measured with.
    pub at: Instant,
    /// The load is cancelled if it loses its read lock.
    pub needs_lock: bool,
}

enum Polling {
    Running,
    Suspended(Waker),
    /// A follower has woken the leader at this time, to see whether it is still polled.
    Woken(Instant),
}

pub enum Participant<T> {
    Leader(FlightLeader<T>),
    Follower(Arc<Flight<T>>),
}

/// Dropping it without an outcome makes a follower lead the next flight.
pub struct FlightLeader<T> {
    flights: Arc<Flights<T>>,
    flight: Arc<Flight<T>>,
    attempt: Arc<LeaderState>,
}

impl<T> Flights<T> {
    pub fn new() -> Arc<Self> {
        Arc::new(Self(Mutex::default()))
    }

    /// Follows the flight for `name`, unless there is none, or its leader is not `acceptable`.
    pub fn join(
        self: &Arc<Self>,
        name: &Arc<str>,
        read_through_at: Option<Instant>,
        acceptable: impl Fn(&LeaderState) -> bool,
    ) -> Participant<T> {
        let mut flights = self.0.lock_unpoisoned();
        let is_joinable = |flight: &&Arc<Flight<T>>| {
            let attempt = flight.attempt();
            attempt
                .started
                .get()
                .is_none_or(|it| it.is_protected() || it.is_cancelled_for_writer())
                && acceptable(&attempt)
        };
        if let Some(flight) = flights.get(name).filter(is_joinable) {
            return Participant::Follower(flight.clone());
        }
        let attempt = LeaderState::new(0, read_through_at);
        let flight = Arc::new(Flight {
            name: name.clone(),
            attempt: Mutex::new(attempt.clone()),
            outcome: OnceLock::new(),
            ended: Notify::new(),
        });
        flights.insert(name.clone(), flight.clone());
        Participant::Leader(FlightLeader {
            flights: self.clone(),
            flight,
            attempt,
        })
    }

    /// Replaces the leader that makes the attempt `stuck`, unless another follower has done so.
    pub fn take_over(
        self: &Arc<Self>,
        flight: &Arc<Flight<T>>,
        stuck: &Arc<LeaderState>,
        read_through_at: Option<Instant>,
    ) -> Option<FlightLeader<T>> {
        let mut current = flight.attempt.lock_unpoisoned();
        if !Arc::ptr_eq(&current, stuck) || flight.outcome.get().is_some() {
            return None;
        }
        *current = LeaderState::new(stuck.predecessors + 1, read_through_at);
        Some(FlightLeader {
            flights: self.clone(),
            flight: flight.clone(),
            attempt: current.clone(),
        })
    }

    /// Keeps later callers out of the flight for `name`, and its value out of the cache.
    pub fn close(&self, name: &str) {
        let _flight = self.0.lock_unpoisoned().remove(name);
    }

    pub fn is_empty(&self) -> bool {
        self.0.lock_unpoisoned().is_empty()
    }

    pub fn close_all(&self) {
        self.0.lock_unpoisoned().clear();
    }
}

impl<T> Flight<T> {
    pub fn attempt(&self) -> Arc<LeaderState> {
        self.attempt.lock_unpoisoned().clone()
    }

    pub fn try_outcome(&self) -> Option<&Outcome<T>> {
        self.outcome.get()
    }

    pub async fn outcome(&self) -> &Outcome<T> {
        loop {
            let ended = self.ended.notified();
            match self.outcome.get() {
                Some(outcome) => return outcome,
                None => ended.await,
            }
        }
    }
}

impl LeaderState {
    fn new(predecessors: u32, read_through_at: Option<Instant>) -> Arc<Self> {
        Arc::new(Self {
            predecessors,
            read_through_at,
            started: OnceLock::new(),
            polling: Mutex::new(Polling::Running),
        })
    }

    /// Returns whether the leader's future is kept but no longer polled. It takes two calls to tell.
    pub fn is_stalled(&self) -> bool {
        let mut polling = self.polling.lock_unpoisoned();
        match &*polling {
            Polling::Running => false,
            Polling::Woken(at) => at.elapsed() >= UNPOLLED_TIME,
            Polling::Suspended(waker) => {
                let waker = waker.clone();
                *polling = Polling::Woken(Instant::now());
                drop(polling);
                waker.wake();
                false
            }
        }
    }

    fn set_polling(&self, polling: Polling) {
        let _old_waker = std::mem::replace(&mut *self.polling.lock_unpoisoned(), polling);
    }
}

impl Started {
    /// Returns whether no write can have begun, and no clearing completed, since the load started.
    fn is_protected(&self) -> bool {
        let is_trusted = |read: &GuardView| read.is_held() && !read.ticket().needs_revalidation();
        self.read.as_ref().is_some_and(is_trusted)
            && self.generation.as_ref().is_some_and(Generation::is_current)
    }

    /// Such a load delivers no value, and its followers wait until the writer has returned.
    fn is_cancelled_for_writer(&self) -> bool {
        self.needs_lock && self.read.as_ref().is_some_and(GuardView::is_evicted)
    }
}

/// Awaits `work`, and lets the followers of `leaders` see that it is being polled.
pub async fn drive<T, F: Future>(leaders: &[&FlightLeader<T>], mut work: Pin<&mut F>) -> F::Output {
    poll_fn(|cx| {
        leaders.iter().for_each(|leader| leader.attempt.set_polling(Polling::Running));
        let progress = work.as_mut().poll(cx);
        if progress.is_pending() {
            for leader in leaders {
                leader.attempt.set_polling(Polling::Suspended(cx.waker().clone()));
            }
        }
        progress
    })
    .await
}

impl<T> FlightLeader<T> {
    pub fn name(&self) -> &str {
        &self.flight.name
    }

    /// Records that a new task is about to continue the work. Its worker may be blocked.
    pub fn move_to_task(&self) {
        self.attempt.set_polling(Polling::Woken(Instant::now()));
    }

    /// Must be called before the load reads anything.
    pub fn start(&self, started: Started) {
        let _ = self.attempt.started.set(started);
    }

    pub fn is_replaced(&self) -> bool {
        !Arc::ptr_eq(&self.flight.attempt.lock_unpoisoned(), &self.attempt)
    }

    /// Closes the flight with a value, which `store` may cache if the flight was still open. Returns
    /// `false`, and does neither, if a follower may have joined after a write.
    ///
    /// The read lock must be held until this has closed the flight. Otherwise a caller could join
    /// after a write, and receive the older value.
    pub fn close_with_value(&self, store: impl FnOnce()) -> bool {
        let mut flights = self.flights.0.lock_unpoisoned();
        let started = self.attempt.started.get();
        if started.is_some_and(Started::is_cancelled_for_writer)
            || (self.is_replaced() && !started.is_some_and(Started::is_protected))
        {
            return false;
        }
        let name = &self.flight.name;
        if flights.get(name).is_some_and(|it| Arc::ptr_eq(it, &self.flight)) {
            flights.remove(name);
            store();
        }
        true
    }

    /// Shares the error of `load`, if a value would be shared: "no such row" can be stale too.
    pub fn fail(&self, error: Option<SharedError>, load: Arc<Load>) {
        if !self.is_replaced() && self.close_with_value(|| ()) {
            self.finish(Outcome::LoadFailed { error, load });
        }
    }

    /// Closes the flight if `condition` returns a result. That is atomic with respect to callers who
    /// join or close it. Does nothing if the flight is already closed.
    pub fn close_if<R>(&self, condition: impl FnOnce() -> Option<R>) -> Option<R> {
        let mut flights = self.flights.0.lock_unpoisoned();
        if !Arc::ptr_eq(flights.get(&self.flight.name)?, &self.flight) {
            return None;
        }
        let result = condition()?;
        flights.remove(&self.flight.name);
        Some(result)
    }

    /// Ends the flight. A leader that was replaced can end it only with a value.
    pub fn finish(&self, outcome: Outcome<T>) {
        if matches!(outcome, Outcome::Loaded(_)) || !self.is_replaced() {
            self.close_if(|| Some(()));
            let _ = self.flight.outcome.set(outcome);
            self.flight.ended.notify_waiters();
        }
    }
}

impl<T> Drop for FlightLeader<T> {
    fn drop(&mut self) {
        if self.flight.outcome.get().is_none() {
            self.finish(Outcome::Abandoned);
        }
    }
}
