//! A client is open, closing or closed. Closing has two steps.
//!
//! | Stage | Acquires | Ends when |
//! |---|---|---|
//! | `Open` | All are admitted | `close` is called |
//! | `Draining` | Only those within [`UncancellableWork`] | That work has finished, or after `unavailable_after` |
//! | `Releasing` | None. Every guard is lost | The releases are acknowledged, after `unavailable_after`, or after 5 s without a reply |
//! | `Closed` | None. The client sends nothing, handles no event and owns no task | |
//!
//! The stage only advances. A runtime shutdown skips to `Closed`.

use std::sync::{Arc, Mutex, Weak};

use tokio::sync::{Notify, watch};

use crate::error::LockError;
use crate::sync::MutexExt;
use crate::sync::atomic::{AtomicU8, Ordering::SeqCst};

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Stage {
    Open,
    Draining,
    Releasing,
    Closed,
}

/// Whether an acquire is part of work that `close` waits for.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Origin {
    NewWork,
    UncancellableWork,
}

pub struct Lifecycle {
    /// A [`Stage`]. It changes only while `running` is locked, so no work registers unnoticed.
    stage: AtomicU8,
    /// The locks of each piece of uncancellable work that has not finished.
    running: Mutex<Vec<Weak<dyn LeaveToExpire>>>,
    /// Each piece of work has a receiver.
    drained: watch::Sender<()>,
    closing: Notify,
    closed: Notify,
}

/// Locks that `close` must not release, because the commit of their work may be on its way.
pub trait LeaveToExpire: Send + Sync {
    /// Runs under the mutex of the [`Lifecycle`], which precedes those of holders and tickets.
    fn leave_to_expire(&self);
}

/// Makes `close` wait until this and all its clones are dropped.
#[derive(Clone)]
pub struct UncancellableWork {
    _delays_close: watch::Receiver<()>,
}

impl Lifecycle {
    pub fn new() -> Arc<Self> {
        Arc::new(Self {
            stage: AtomicU8::new(Stage::Open as u8),
            running: Mutex::default(),
            drained: watch::Sender::default(),
            closing: Notify::new(),
            closed: Notify::new(),
        })
    }

    pub fn has_reached(&self, stage: Stage) -> bool {
        self.stage.load(SeqCst) >= stage as u8
    }

    /// Returns whether `close` has begun, or has finished.
    pub fn is_closing(&self) -> bool {
        self.has_reached(Stage::Draining)
    }

    /// Fails if an acquire must not start, or must not return its guard. `origin` is called only
    /// while the client is closing.
    pub fn admit(&self, origin: impl FnOnce() -> Origin) -> Result<(), LockError> {
        let is_admitted = !self.is_closing()
            || (!self.has_reached(Stage::Releasing) && origin() == Origin::UncancellableWork);
        is_admitted.then_some(()).ok_or(LockError::Closed)
    }

    /// Registers work, unless it is too late to start it. If `locks` still exists when `close` stops
    /// waiting, they are left to expire.
    pub fn begin_uncancellable(
        &self,
        locks: Weak<dyn LeaveToExpire>,
        origin: impl FnOnce() -> Origin,
    ) -> Result<UncancellableWork, LockError> {
        let mut running = self.running.lock_unpoisoned();
        self.admit(origin)?;
        if running.len() == running.capacity() {
            running.retain(|locks| locks.strong_count() > 0);
            // Without spare room, the next call would sweep the list again.
            let unfinished = running.len();
            running.reserve(unfinished);
        }
        running.push(locks);
        Ok(self.delay_close())
    }

    /// Makes `close` wait for what follows from work that was already admitted.
    pub fn delay_close(&self) -> UncancellableWork {
        UncancellableWork {
            _delays_close: self.drained.subscribe(),
        }
    }

    /// Returns `false` if the client has already reached `stage`.
    pub(super) fn advance_to(&self, stage: Stage) -> bool {
        let running = self.running.lock_unpoisoned();
        // Dropped outside the mutex, because that can end guards.
        let mut unfinished = Vec::new();
        if stage == Stage::Releasing {
            unfinished.extend(running.iter().filter_map(Weak::upgrade));
            unfinished.iter().for_each(|locks| locks.leave_to_expire());
        }
        let previous = self.stage.fetch_max(stage as u8, SeqCst);
        drop(running);
        self.closing.notify_waiters();
        if stage == Stage::Closed {
            self.closed.notify_waiters();
        }
        previous < stage as u8
    }

    /// Completes when no uncancellable work is running.
    pub(super) async fn drained(&self) {
        self.drained.closed().await;
    }

    /// Completes when `close` has begun.
    pub async fn closing(&self) {
        let closing = self.closing.notified();
        if !self.is_closing() {
            closing.await;
        }
    }

    pub async fn closed(&self) {
        let closed = self.closed.notified();
        if !self.has_reached(Stage::Closed) {
            closed.await;
        }
    }
}
