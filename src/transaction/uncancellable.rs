//! A request to the database that its caller polls, and that a task finishes if the caller is dropped.

use std::pin::Pin;
use std::task::{Context, Poll};

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use tokio::runtime::Handle;
use tracing::Instrument;

/// Unlike a spawned task, the future sees its caller's task-local values until the caller is dropped.
pub struct Uncancellable<T: Send + 'static> {
    /// `None` once it has finished or panicked.
    future: Option<BoxFuture<'static, T>>,
    runtime: Handle,
}

impl<T: Send + 'static> Uncancellable<T> {
    pub fn new(future: impl Future<Output = T> + Send + 'static) -> Self {
        Self {
            future: Some(future.in_current_span().boxed()),
            runtime: Handle::current(),
        }
    }
}

impl<T: Send + 'static> Future for Uncancellable<T> {
    type Output = T;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<T> {
        let mut future = self.future.take().expect("polled after completion");
        let polled = future.poll_unpin(cx);
        self.future = polled.is_pending().then_some(future);
        polled
    }
}

impl<T: Send + 'static> Drop for Uncancellable<T> {
    fn drop(&mut self) {
        if let Some(future) = self.future.take() {
            self.runtime.spawn(future);
        }
    }
}
