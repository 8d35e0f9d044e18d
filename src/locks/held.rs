//! The view of a lock that `call` passes to its work.

use std::fmt;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::sync::Notify;

use super::guard::Guard;
use super::status::{self, MultiStatus, Status};
use super::validate;
use crate::engine::{GuardView, Session};
use crate::error::LockError;
use crate::protocol::Feature;
use crate::sync::MutexExt;
use crate::sync::atomic::{AtomicBool, Ordering::SeqCst};

/// The fencing token and loss signal of a lock, for the work in [`Lock::call`](crate::Lock::call)
/// and its variants.
///
/// Unlike a [`Guard`], it does not keep the lock. A clone that outlives the work reports the lock
/// as no longer held.
#[derive(Clone)]
pub struct Held(Arc<Shared>);

struct Shared {
    first: GuardView,
    multi: Option<Arc<MultiStatus>>,
    initial_token: i64,
    keep_for: Mutex<Option<Duration>>,
    is_finished: AtomicBool,
    finished: Notify,
}

/// Invalidates a [`Held`] when dropped, because its ticket may go on to serve another task.
pub(super) struct FinishOnDrop(Held);

impl FinishOnDrop {
    #[inline]
    pub fn new(guard: &Guard) -> Self {
        Self(Held(Arc::new(Shared {
            first: guard.parts[0].view().clone(),
            multi: guard.multi.clone(),
            initial_token: guard.token(),
            keep_for: Mutex::new(None),
            is_finished: AtomicBool::new(false),
            finished: Notify::new(),
        })))
    }

    pub fn held(&self) -> &Held {
        &self.0
    }

    /// Invalidates the `Held`, and returns the time for which the work has asked to keep the lock.
    #[inline]
    pub fn finish(&self) -> Option<Duration> {
        let Held(shared) = &self.0;
        shared.is_finished.store(true, SeqCst);
        // Only a clone can be waiting.
        if Arc::strong_count(shared) > 1 {
            shared.finished.notify_waiters();
        }
        self.0.requested_keep()
    }
}

impl Drop for FinishOnDrop {
    fn drop(&mut self) {
        if !self.0.is_finished() {
            self.finish();
        }
    }
}

impl Held {
    /// Returns the fencing token, an `i64` that increases with each exclusive holder of the lock.
    /// Have the resource check it before the work reads, as [`Guard::token`] shows.
    pub fn token(&self) -> i64 {
        let current = self.status().token();
        if self.is_finished() {
            self.0.initial_token
        } else {
            current
        }
    }

    /// Returns the fencing token of one name. See [`Guard::token_of`].
    pub fn token_of(&self, name: &str) -> Option<i64> {
        self.status().token_of(name)
    }

    /// Returns a SQL statement that ties a transaction to this lock. See [`Guard::fence`].
    ///
    /// # Errors
    ///
    /// Returns [`LockError::Refused`] unless the backend is PostgreSQL, and [`LockError::Lost`]
    /// once the work has ended.
    pub fn fence(&self) -> Result<String, LockError> {
        let statement = self.status().fence(self.session())?;
        self.ensure_running().map(|()| statement)
    }

    /// Completes when the lock is lost or the work has ended. Use it to stop spawned tasks, which
    /// `call` cannot cancel.
    pub fn lost(&self) -> impl Future<Output = ()> + Send + use<> {
        let held = self.clone();
        async move {
            let finished = held.0.finished.notified();
            if !held.is_finished() {
                tokio::select! {
                    () = finished => {}
                    () = status::lost(held.status().views()) => {}
                }
            }
        }
    }

    /// Returns whether the lease is still valid. Blocking work should check this regularly.
    pub fn is_held(&self) -> bool {
        !self.is_finished() && self.status().is_held()
    }

    /// Returns how long the lock stays held without another renewal.
    pub fn remaining(&self) -> Duration {
        if self.is_finished() {
            Duration::ZERO
        } else {
            self.status().remaining()
        }
    }

    /// Returns the lock's name. See [`Guard::name`].
    pub fn name(&self) -> &str {
        self.status().name()
    }

    /// Keeps the lock for `time` after the work returns, instead of releasing it. See
    /// [`Guard::keep_for`].
    ///
    /// # Errors
    ///
    /// Returns [`LockError::Refused`] on ZooKeeper, and [`LockError::Lost`] once the work has ended.
    /// A `time` above 24 hours is refused too, but the lock is then kept for 24 hours.
    ///
    /// If the lock cannot be kept afterwards, the enclosing call returns the error of [`Guard::keep_for`].
    /// That can be [`LockError::Unavailable`] although the work has finished, so do not retry it blindly.
    ///
    /// # Examples
    ///
    /// ```
    /// # use std::time::Duration;
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let client = lockwright::Client::connect("memory://").await?;
    /// # async fn send_report() -> Result<(), lockwright::LockError> { Ok(()) }
    /// let report = client.lock("nightly-report");
    /// let job = report.call_to_completion(async |held| {
    ///     send_report().await?; // on failure, the lock is released for a retry
    ///     held.keep_for(Duration::from_secs(6 * 3600))
    /// });
    /// job.await?;
    /// assert!(report.try_lock().await?.is_none());
    /// # Ok(())
    /// # }
    /// ```
    pub fn keep_for(&self, time: Duration) -> Result<(), LockError> {
        self.session().capabilities().require(Feature::KeptHolds)?;
        let mut keep_for = self.0.keep_for.lock_unpoisoned();
        self.ensure_running()?;
        *keep_for = Some(time);
        validate::kept_time(time)
    }

    pub(super) fn requested_keep(&self) -> Option<Duration> {
        *self.0.keep_for.lock_unpoisoned()
    }

    pub(crate) fn status(&self) -> Status<'_> {
        Status {
            first: &self.0.first,
            multi: self.0.multi.as_deref(),
        }
    }

    fn session(&self) -> &Session {
        let (holder, _) = self.0.first.holder().expect("a scope's guard is reentrant");
        &holder.session
    }

    fn is_finished(&self) -> bool {
        self.0.is_finished.load(SeqCst)
    }

    fn ensure_running(&self) -> Result<(), LockError> {
        if self.is_finished() {
            Err(LockError::Lost)
        } else {
            Ok(())
        }
    }
}

impl fmt::Debug for Held {
    fn fmt(&self, f: &mut fmt::Formatter) -> fmt::Result {
        f.debug_struct("Held")
            .field("name", &self.name())
            .field("token", &self.token())
            .field("remaining", &self.remaining())
            .finish()
    }
}
