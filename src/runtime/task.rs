//! Background tasks that can leave a blocked worker.
//!
//! tokio keeps the task that a worker woke last, and those that have yielded, where no other worker
//! can steal them. If the worker then blocks, they wait for it. So the future of a [`Task`] does not
//! belong to a tokio task: a *host* task only polls it, and the stall monitor can replace the host.

use std::future::poll_fn;
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll};

use futures_util::FutureExt;
use futures_util::future::{Abortable, BoxFuture};
use tokio::runtime::Handle;
use tokio::task::{AbortHandle, unconstrained};

use crate::sync::MutexExt;

/// Only its hosts own a task, so the future is dropped when the runtime shuts down.
pub(super) struct Task(Mutex<State>);

struct State {
    /// `None` during a poll, and after completion.
    future: Option<Abortable<BoxFuture<'static, ()>>>,
    /// Identifies the current host. A former one must not poll, or it would take the wakeups.
    generation: u64,
    host: Option<AbortHandle>,
}

impl Task {
    pub fn new(future: Abortable<BoxFuture<'static, ()>>) -> Arc<Self> {
        Arc::new(Self(Mutex::new(State {
            future: Some(future),
            generation: 0,
            host: None,
        })))
    }

    /// Spawns a new host, unless the future is running or has completed.
    pub fn move_to_new_host(self: &Arc<Self>, runtime: &Handle) {
        let mut state = self.0.lock_unpoisoned();
        if state.future.is_none() {
            return;
        }
        state.generation += 1;
        let (task, generation) = (self.clone(), state.generation);
        let host = runtime.spawn(poll_fn(move |cx| task.poll(generation, cx)));
        if let Some(former) = state.host.replace(host.abort_handle()) {
            former.abort();
        }
    }

    fn poll(&self, generation: u64, cx: &mut Context) -> Poll<()> {
        let mut state = self.0.lock_unpoisoned();
        let is_current = state.generation == generation;
        let Some(mut future) = state.future.take_if(|_| is_current) else {
            return Poll::Ready(());
        };
        drop(state);
        let poll = unconstrained(&mut future).poll_unpin(cx).map(drop);
        if poll.is_pending() {
            self.0.lock_unpoisoned().future = Some(future);
        }
        poll
    }
}
