//! Invalidates the caches again after a commit that can have outlasted its write lock.
//!
//! That happens if the lock is lost, if its work is cancelled while a `COMMIT` is on its way, or if the
//! outcome of a commit stays unknown. A cache can then load the old value before the commit lands. Keeping
//! the lock for longer would stall a busy one whose callers time out.
//!
//! Each name gets the writer of a [failover](super::failover), which queues only if a cache holds the
//! name, and does not wait for plain readers.

use std::collections::BTreeSet;
use std::mem;
use std::sync::{Arc, Mutex};

use futures_util::future::BoxFuture;
use futures_util::{FutureExt, StreamExt, stream};
use tokio::time::sleep;

use super::failover::invalidate;
use super::timing::{COMMIT_TIME, FIRST_CHECK};
use crate::engine::session::Session;
use crate::engine::session::link::Location;
use crate::engine::session::retry::RETRY_DELAY;
use crate::error::{LockError, TimeoutCause};
use crate::sync::MutexExt;
use crate::telemetry;

const MAX_CONCURRENT_WRITES: usize = 64;

/// The names of the writes that have just been interrupted. A recursion or a multi-lock reports many at once.
#[derive(Default)]
pub struct InterruptedWrites(Mutex<BTreeSet<Arc<str>>>);

/// The names that are not invalidated yet. Those that remain when this is dropped are logged.
struct Remaining {
    locks: BTreeSet<Arc<str>>,
    failure: LockError,
}

impl InterruptedWrites {
    /// Invalidates `lock` once a commit that is on its way has had time to land. `close` waits for that.
    pub fn add(self: &Arc<Self>, session: &Arc<Session>, lock: &Arc<str>) {
        if session.ensure_open().is_err() || session.link.locate_caller() == Location::ForkedChild {
            return;
        }
        let mut locks = self.0.lock_unpoisoned();
        let has_task = !locks.is_empty();
        locks.insert(lock.clone());
        drop(locks);
        if has_task {
            return;
        }
        let (writes, owner) = (self.clone(), session.clone());
        let delays_close = session.shutdown.lifecycle().delay_close();
        session.tasks.spawn(async move {
            sleep(FIRST_CHECK).await;
            let locks = mem::take(&mut *writes.0.lock_unpoisoned());
            sleep(COMMIT_TIME).await;
            invalidate_all(&owner, Vec::from_iter(locks)).await;
            drop(delays_close);
        });
    }
}

/// Reports that a commit under the write lock `lock` may land after that lock has ended.
pub fn invalidate_later(session: &Arc<Session>, lock: &Arc<str>) {
    session.waiting.observer.on_write_interrupted(session, lock);
}

/// Completes when the caches have released `locks`, for which it waits through any outage.
pub fn invalidate_all(session: &Arc<Session>, locks: Vec<Arc<str>>) -> BoxFuture<'_, ()> {
    Box::pin(async move {
        // During the first pass, one value can be rebuilt from another that is still old.
        for _pass in 0..locks.len().min(2) {
            let mut remaining = Remaining {
                locks: locks.iter().cloned().collect(),
                failure: LockError::Closed,
            };
            let writes = stream::iter(locks.clone()).map(|lock| async move {
                let result = invalidate_one(session, &lock).await;
                (lock, result)
            });
            let mut results = writes.buffer_unordered(MAX_CONCURRENT_WRITES).boxed();
            while let Some((lock, result)) = results.next().await {
                match result {
                    Ok(()) => _ = remaining.locks.remove(&lock),
                    Err(error) => remaining.failure = error,
                }
            }
        }
    })
}

async fn invalidate_one(session: &Arc<Session>, lock: &Arc<str>) -> Result<(), LockError> {
    loop {
        session.ensure_open()?;
        match invalidate(session, lock).boxed().await {
            Ok(true) => {
                session.waiting.observer.on_invalidated(session, lock);
                return Ok(());
            }
            Ok(false) => {
                let (lock, cause) = (lock.to_string(), TimeoutCause::Wait);
                return Err(LockError::TimedOut { lock, cause });
            }
            Err(LockError::Unavailable(_)) => sleep(RETRY_DELAY).await,
            Err(error) => return Err(error),
        }
    }
}

impl Drop for Remaining {
    fn drop(&mut self) {
        if let Some(lock) = self.locks.first() {
            telemetry::invalidation_given_up(lock, self.locks.len(), &self.failure);
        }
    }
}
