//! What a client's waiters share across all names.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use futures_util::future::BoxFuture;
use tokio::sync::Notify;
use tokio::sync::futures::Notified;
use tokio::time::Instant;

use super::Session;
use super::ticket::Ticket;
use crate::protocol::Reply;

/// Helps acquires with the holds that other clients keep in the background.
pub trait AcquireObserver: Send + Sync {
    /// Learns that an acquire was queued or found the lock busy, and may clear the way for it.
    fn on_not_granted(&self, session: &Arc<Session>, ticket: &Arc<Ticket>, reply: Reply);

    /// Returns the holds on `lock` that a writer should wait for outside the queue.
    fn find_obstacle<'a>(
        &self,
        session: &'a Session,
        lock: &'a str,
    ) -> BoxFuture<'a, Option<Obstacle>>;

    fn on_write_granted(&self, session: &Session, lock: &Arc<str>);

    fn on_primary_changed(&self, session: &Arc<Session>);
}

/// Holds that should have been released by now, and may belong to a client that has crashed.
pub struct Obstacle {
    /// At least one.
    pub tickets: Vec<String>,
    /// When they can be removed, unless their clients have renewed them.
    pub until: Instant,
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
}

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
        }
    }

    /// Makes every waiter repeat its request, or notice that the client is closed.
    pub(super) fn wake_all(&self) {
        self.woken.notify_waiters();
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
