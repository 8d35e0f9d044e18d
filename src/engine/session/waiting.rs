//! What a client's waiters share across all names.

use std::future::pending;
use std::sync::Arc;

use tokio::sync::Notify;
use tokio::sync::futures::Notified;
use tokio::time::Instant;

use super::Session;
use super::ticket::Ticket;
use crate::protocol::{LostWrites, Reply};
use crate::sync::atomic::{
    AtomicBool, AtomicU32, AtomicUsize, Ordering::Relaxed, Ordering::SeqCst,
};

/// Helps acquires with the holds of caches. The cache layer implements it.
pub trait AcquireObserver: Send + Sync {
    /// Learns that an acquire was queued or found the lock busy, and may clear the way for it.
    /// `aside` is that of a writer which can step aside.
    fn on_not_granted(
        &self,
        session: &Arc<Session>,
        ticket: &Arc<Ticket>,
        reply: Reply,
        aside: Option<&Arc<Aside>>,
    );

    fn on_write_granted(&self, session: &Session, ticket: &Ticket);

    /// No guard uses this write ticket any longer. It may never have been granted.
    fn on_write_ended(&self, ticket: &Ticket);

    /// An invalidation that needed no guard has ended.
    fn on_invalidated(&self, session: &Session, lock: &Arc<str>);

    /// A write was cancelled or has lost its lock, so its commit may land without that lock.
    fn on_write_interrupted(&self, session: &Arc<Session>, lock: &Arc<str>);

    fn on_primary_changed(&self, session: &Arc<Session>, lost: LostWrites);
}

/// Tells a writer to leave the queue, and to return. It outlasts the writer's tickets, and is dropped
/// when the wait ends.
#[derive(Default)]
pub struct Aside {
    is_aside: AtomicBool,
    changed: Notify,
    /// Only for a writer that needs the caches to release, but not the lock itself.
    uncached: Option<Notify>,
}

impl Aside {
    /// Returns the signal of a writer that also wants to learn when no cache holds the lock.
    pub fn for_invalidation() -> Self {
        Self {
            uncached: Some(Notify::new()),
            ..Self::default()
        }
    }

    pub fn is_for_invalidation(&self) -> bool {
        self.uncached.is_some()
    }

    /// Reports that no cache held the lock at some time after the writer had queued.
    pub fn on_uncached(&self) {
        self.uncached.as_ref().inspect(|uncached| uncached.notify_one());
    }

    /// Completes after [`on_uncached`](Self::on_uncached). Only one task may await it.
    pub async fn uncached(&self) {
        match &self.uncached {
            Some(uncached) => uncached.notified().await,
            None => pending().await,
        }
    }

    pub fn get(&self) -> bool {
        self.is_aside.load(SeqCst)
    }

    pub fn set(&self, is_aside: bool) {
        if self.is_aside.swap(is_aside, SeqCst) != is_aside {
            self.changed.notify_waiters();
        }
    }

    /// Completes when [`get`](Self::get) returns `is_aside`.
    pub async fn becomes(&self, is_aside: bool) {
        loop {
            let changed = self.changed.notified();
            if self.get() == is_aside {
                return;
            }
            changed.await;
        }
    }
}

pub struct Waiting {
    /// The names for which a task is queued in the backend.
    pub awaited_names: Gauge,
    /// The names whose holders are being looked up on behalf of waiting owners.
    pub owner_lookups: Gauge,
    /// Rechecks are aligned to ticks that count from here, so that the backend can batch them.
    pub epoch: Instant,
    pub observer: Box<dyn AcquireObserver>,
    woken: Notify,
    wake_count: AtomicU32,
}

/// Changes whenever all waiters are woken.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct WakeCount(pub u32);

/// Counts what is in progress, to limit the rate of the requests that it causes.
#[derive(Default)]
pub struct Gauge(AtomicUsize);

impl Waiting {
    pub(super) fn new(observer: Box<dyn AcquireObserver>) -> Self {
        Self {
            awaited_names: Gauge::default(),
            owner_lookups: Gauge::default(),
            epoch: Instant::now(),
            observer,
            woken: Notify::new(),
            wake_count: AtomicU32::new(0),
        }
    }

    /// Makes every waiter repeat its request, or notice that the client is closed.
    pub(in crate::engine) fn wake_all(&self) {
        self.wake_count.fetch_add(1, Relaxed);
        self.woken.notify_waiters();
    }

    pub fn wake_count(&self) -> WakeCount {
        WakeCount(self.wake_count.load(Relaxed))
    }

    pub fn woken(&self) -> Notified<'_> {
        self.woken.notified()
    }
}

impl Gauge {
    /// A decrement on another thread can overtake its increment, so the count can briefly be negative.
    pub fn get(&self) -> usize {
        self.0.load(Relaxed).cast_signed().max(0).cast_unsigned()
    }

    pub fn increment(&self) {
        self.0.fetch_add(1, Relaxed);
    }

    pub fn decrement(&self) {
        self.0.fetch_sub(1, Relaxed);
    }
}
