//! The reply to a request that has already been sent.

use std::pin::Pin;
use std::task::{Context, Poll};

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use tokio::sync::oneshot;
use tokio::task::unconstrained;

use super::error::{BackendError, Result};
use super::reply::Reply;

/// A future that borrows nothing, so that another task can take over the wait.
pub enum PendingReply {
    Ready(Result<Reply>),
    /// One of the backend's tasks delivers the reply.
    Channel(oneshot::Receiver<Result<Reply>>),
    Call(BoxFuture<'static, Result<Reply>>),
}

impl PendingReply {
    /// Polls `call` once, which sends its request.
    pub fn start(call: impl Future<Output = Result<Reply>> + Send + 'static) -> Self {
        let mut call = call.boxed();
        match unconstrained(&mut call).now_or_never() {
            Some(reply) => Self::Ready(reply),
            None => Self::Call(call),
        }
    }
}

impl Future for PendingReply {
    type Output = Result<Reply>;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context) -> Poll<Self::Output> {
        match &mut *self {
            Self::Ready(reply) => Poll::Ready(reply.clone()),
            Self::Channel(reply) => reply.poll_unpin(cx).map(|reply| {
                reply.unwrap_or_else(|_| Err(BackendError::transient("the runtime has shut down")))
            }),
            Self::Call(call) => call.poll_unpin(cx),
        }
    }
}
