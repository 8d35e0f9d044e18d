//! The one way in which a client starts tasks of its own.
//!
//! Such a task runs on the client's runtime, leaves a blocked worker, and ends when the client is
//! closed. Application work, such as a shared load, runs in an ordinary tokio task instead: it needs
//! the cooperative budget, and must not be dropped halfway.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use futures_util::FutureExt;
use futures_util::future::AbortHandle;
use tokio::runtime::Handle;
use tokio::sync::oneshot;
use tokio::task::unconstrained;

use super::shutdown::lifecycle::Lifecycle;
use crate::error::LockError;
use crate::runtime::{self, enter_durable_timers};

pub struct Tasks {
    runtime: Handle,
    lifecycle: Arc<Lifecycle>,
}

/// Resolves to a task's output, or to [`LockError::Closed`].
pub struct TaskOutput<T>(oneshot::Receiver<T>);

impl Tasks {
    pub(super) fn new(lifecycle: Arc<Lifecycle>) -> Self {
        Self {
            runtime: Handle::current(),
            lifecycle,
        }
    }

    /// Returns the runtime that created the client, for application work.
    pub fn runtime(&self) -> &Handle {
        &self.runtime
    }

    pub fn spawn(&self, task: impl Future + Send + 'static) -> AbortHandle {
        let lifecycle = self.lifecycle.clone();
        runtime::spawn_on(&self.runtime, async move {
            tokio::select! {
                biased;
                () = lifecycle.closed() => {}
                _ = task => {}
            }
        })
    }

    /// Like [`spawn`](Self::spawn), for a task whose output a caller may wait for. The task
    /// continues if the output is dropped.
    pub fn spawn_with_output<F>(&self, task: F) -> TaskOutput<F::Output>
    where
        F: Future<Output: Send> + Send + 'static,
    {
        let (sender, receiver) = oneshot::channel();
        self.spawn(task.map(|output| sender.send(output)));
        TaskOutput(receiver)
    }

    /// Like [`spawn_with_output`](Self::spawn_with_output), but dropping the output stops the task.
    pub fn spawn_cancellable<F>(&self, task: F) -> TaskOutput<F::Output>
    where
        F: Future<Output: Send> + Send + 'static,
    {
        let (mut sender, receiver) = oneshot::channel();
        self.spawn(async move {
            tokio::select! {
                biased;
                () = sender.closed() => {}
                output = task => drop(sender.send(output)),
            }
        });
        TaskOutput(receiver)
    }

    /// Polls `task` once, which sends its first requests ahead of the caller's later ones. Spawns it
    /// unless that completes it.
    pub fn start<F>(&self, task: F) -> Option<TaskOutput<F::Output>>
    where
        F: Future<Output: Send> + Send + 'static,
    {
        let mut task = task.boxed();
        let timers = enter_durable_timers(&self.runtime);
        let is_pending = unconstrained(&mut task).now_or_never().is_none();
        drop(timers);
        is_pending.then(|| self.spawn_with_output(task))
    }
}

impl<T> TaskOutput<T> {
    pub fn is_ready(&self) -> bool {
        !self.0.is_empty()
    }
}

impl<T> Future for TaskOutput<T> {
    type Output = Result<T, LockError>;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context) -> Poll<Self::Output> {
        self.0.poll_unpin(cx).map_err(|_| LockError::Closed)
    }
}
