//! Runs a load as a callee of its read locks and of its caller's locks.

use std::future::{pending, poll_fn};
use std::pin::pin;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use smallvec::SmallVec;
use tokio::time::timeout;

use crate::engine::{Call, Frames, GuardView, Load, Role};
use crate::error::LockError;
use crate::runtime::with_timers;

/// A guard that is evicted while others keep the ticket wakes no task, so the load also checks.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// What happens to a load whose read lock is lost.
#[derive(Clone, Copy, PartialEq)]
pub enum OnLoss {
    Fail,
    Continue,
}

/// It must be dropped before the guards that it observes.
pub struct LoadScope {
    call: Call,
    pub load: Arc<Load>,
    /// Empty if the load reads through, without a lock.
    reads: SmallVec<[GuardView; 1]>,
}

impl LoadScope {
    /// Extends the current call path, which the load keeps if it moves to another task. `reads` are
    /// sorted by name.
    pub fn new(load: Arc<Load>, reads: SmallVec<[GuardView; 1]>) -> Self {
        Self {
            call: Frames::current().call_as(reads.iter().cloned(), Role::Load(load.clone())),
            load,
            reads,
        }
    }

    pub fn enter<R>(&self, work: impl FnOnce() -> R) -> R {
        self.call.enter(work)
    }

    /// Runs `load`, and cancels it if a read lock is lost, unless it may continue.
    pub async fn run<F: Future>(&self, load: F, on_loss: OnLoss) -> Result<F::Output, LockError> {
        let mut load = pin!(load);
        let reads = match on_loss {
            OnLoss::Fail => &self.reads[..],
            OnLoss::Continue => &[],
        };
        let mut lost = pin!(async {
            let Some(first) = reads.first() else {
                return pending().await;
            };
            // Each check wakes the task, which then looks at the other locks too.
            let lost = async { while timeout(CHECK_INTERVAL, first.lost()).await.is_err() {} };
            with_timers(pin!(lost)).await;
        });
        let are_held = || reads.iter().all(GuardView::is_held);
        poll_fn(|cx| {
            // A load must not take another step once a writer may have started.
            if are_held() {
                match self.enter(|| load.as_mut().poll(cx)) {
                    Poll::Ready(output) => return Poll::Ready(Ok(output)),
                    Poll::Pending if lost.as_mut().poll(cx).is_pending() => return Poll::Pending,
                    Poll::Pending => {}
                }
            }
            Poll::Ready(Err(self.loss().unwrap_or(LockError::Lost)))
        })
        .await
    }

    /// Returns the load's error, if one of its read locks has ended.
    pub fn loss(&self) -> Option<LockError> {
        let lost = self.reads.iter().find(|read| !read.is_held())?;
        if !lost.holder().is_some_and(|(holder, _)| holder.has_evicted_loads()) {
            return Some(LockError::Lost);
        }
        let lock = self.load.awaited_lock().unwrap_or_else(|| lost.name().to_owned());
        Some(LockError::TimedOut { lock })
    }
}
