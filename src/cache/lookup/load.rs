//! Runs a load as a callee of its read locks and of its caller's locks.

use std::future::{pending, poll_fn};
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::Poll;

use futures_util::future::{BoxFuture, join};
use smallvec::SmallVec;
use tokio::time::{Instant, timeout, timeout_at};

use super::read_lock::ReadLock;
use crate::cache::entries::core::LockSource;
use crate::cache::entries::options::Options;
use crate::cache::entries::protection::Protection;
use crate::engine::cache_timing::{LOAD_CHECK_INTERVAL, SLOW_LOAD};
use crate::engine::{Call, CallKind, CallStack, GuardView, Load, send_heartbeats};
use crate::error::{LockError, TimeoutCause};
use crate::runtime::{join_all, with_timers};

/// One element for each key of a load, in the order of the keys.
pub type PerKey<T> = SmallVec<[T; 1]>;

/// The fields are dropped in this order, so that no callee mistakes the end of a guard for a loss.
pub struct LoadScope {
    call: Call,
    /// `None` for a key that is read through, without a lock.
    protections: PerKey<Option<Protection>>,
    caller: CallStack,
    pub load: Arc<Load>,
    options: Options,
    started_at: Instant,
}

impl LoadScope {
    /// Extends the current call stack, which the load keeps if it moves to another task. `protections`
    /// are sorted by name.
    pub fn new(load: Arc<Load>, protections: PerKey<Option<Protection>>, options: Options) -> Self {
        let caller = CallStack::current();
        Self {
            call: call(&caller, &load, &protections),
            protections,
            caller,
            load,
            options,
            started_at: Instant::now(),
        }
    }

    pub fn enter<R>(&self, work: impl FnOnce() -> R) -> R {
        self.call.enter(work)
    }

    /// Returns whether the load is cancelled if it loses a read lock.
    pub fn needs_locks(&self) -> bool {
        self.options.read_through_after.is_none()
    }

    pub fn protections(&self) -> &[Option<Protection>] {
        &self.protections
    }

    pub fn into_protections(self) -> PerKey<Option<Protection>> {
        self.protections
    }

    /// Runs `load` to its end, unless it needs a read lock that is lost.
    pub async fn run<V, E>(
        &mut self,
        source: LockSource<'_>,
        load: impl Future<Output = Result<V, E>>,
    ) -> Result<Result<V, E>, LockError> {
        let mut load = pin!(load);
        loop {
            let output = self.run_while_held(source, load.as_mut()).await;
            if !matches!(output, Some(Err(_))) && self.lost_read().is_some() {
                with_timers(pin!(self.restore(source))).await?;
            }
            if let Some(output) = output {
                return Ok(output);
            }
        }
    }

    /// Returns `None` as soon as a read lock is no longer held.
    async fn run_while_held<F: Future>(
        &self,
        source: LockSource<'_>,
        mut load: Pin<&mut F>,
    ) -> Option<F::Output> {
        let mut watch = pin!(async { with_timers(pin!(self.watch(source))).await });
        poll_fn(|cx| {
            // A load must not take another step once a writer may have started.
            if self.lost_read().is_some() {
                return Poll::Ready(None);
            }
            match self.enter(|| load.as_mut().poll(cx)) {
                Poll::Ready(output) => Poll::Ready(Some(output)),
                Poll::Pending => watch.as_mut().poll(cx).map(|()| None),
            }
        })
        .await
    }

    /// Sends heartbeats to the writers that wait for the load, and completes if it loses its first read lock.
    ///
    /// This is part of the load's own future, so a load that is not polled or blocks its thread sends
    /// no heartbeats.
    fn watch<'a>(&'a self, source: LockSource<'a>) -> BoxFuture<'a, ()> {
        Box::pin(async move {
            let heartbeats = async {
                let tickets = Vec::from_iter(self.reads().map(GuardView::ticket));
                let holds = tickets.iter().filter(|ticket| ticket.is_for_cache());
                let heartbeats =
                    join_all(holds.map(|hold| send_heartbeats(source.locks.session(), hold)));
                let end = self.started_at + SLOW_LOAD;
                if Instant::now() < end {
                    let _ = timeout_at(end, heartbeats).await;
                }
            };
            let lost = async {
                let Some(first) = self.reads().next().filter(|_| self.needs_locks()) else {
                    return pending().await;
                };
                // Each check wakes the task, which then checks the other locks too. A guard that is
                // evicted while others keep the ticket would not wake it.
                while timeout(LOAD_CHECK_INTERVAL, first.lost()).await.is_err() {}
            };
            tokio::select! {
                biased;
                () = lost => {}
                _ = join(heartbeats, pending::<()>()) => {}
            }
        })
    }

    /// Replaces the holds whose volume lease has ended, as after a stall. Fails if a write may have
    /// come in between, or a read lock has ended for another reason.
    fn restore<'a>(&'a mut self, source: LockSource<'a>) -> BoxFuture<'a, Result<(), LockError>> {
        Box::pin(async move {
            // Like any holder, a load outlasts an outage of up to a lease.
            let deadline = Instant::now() + self.options.chosen_lease(source.locks.session());
            while let Some(lost) = self.lost_read() {
                if lost.is_evicted() {
                    let (lock, cause) = match self.load.awaited_lock() {
                        Some(lock) => (lock, TimeoutCause::Wait),
                        None => (lost.name().to_owned(), TimeoutCause::OwnLoad),
                    };
                    return Err(LockError::TimedOut { lock, cause });
                }
                let options = &self.options;
                let lapsed = self.protections.iter_mut().flatten().filter(|it| !it.guard.is_held());
                let restorations = lapsed.map(|protection| async move {
                    let entry = &protection.guard.entries[0].clone();
                    let read_lock = ReadLock {
                        source,
                        options,
                        entry,
                    };
                    *protection = read_lock.restore(protection, deadline).await?;
                    Some(())
                });
                if join_all(Vec::from_iter(restorations)).await.contains(&None) {
                    return Err(LockError::Lost);
                }
            }
            tracing::trace!("a load continues under new read locks");
            self.call = call(&self.caller, &self.load, &self.protections);
            Ok(())
        })
    }

    /// Returns a read lock that the load needs, and no longer has.
    fn lost_read(&self) -> Option<&GuardView> {
        self.reads().find(|read| self.needs_locks() && !read.is_held())
    }

    fn reads(&self) -> impl Iterator<Item = &GuardView> {
        self.protections.iter().flatten().map(Protection::read)
    }
}

fn call(caller: &CallStack, load: &Arc<Load>, protections: &[Option<Protection>]) -> Call {
    let reads = protections.iter().flatten().map(|protection| protection.read().clone());
    caller.clone().call_as(reads, CallKind::Load(load.clone()))
}
