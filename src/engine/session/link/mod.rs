//! Whether the client can send requests, and how long it retries them.

pub mod handshake;
mod idle_timeout;
mod outage;

use std::ops::Deref;
use std::pin::{Pin, pin};
use std::process;
use std::sync::Arc;
use std::time::Duration;

use tokio::runtime::{self, Handle};
use tokio::time::Instant;

use self::handshake::Handshake;
use self::idle_timeout::Replies;
use self::outage::Outages;
use super::SessionConfig;
use super::retry::{RETRY_DELAY, retry_transient};
use crate::error::LockError;
use crate::protocol::{Backend, BackendError, Result};
use crate::runtime::with_timers;

pub struct Link {
    backend: Arc<dyn Backend>,
    client_id: String,
    unavailable_after: Duration,
    handshake: Handshake,
    outages: Outages,
    replies: Replies,
    /// Where the client was created.
    runtime: runtime::Id,
    process_id: u32,
}

/// Where a caller runs, relative to its client.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Location {
    OwnRuntime,
    Elsewhere,
    /// It has none of the threads that would deliver a reply, and the locks are its parent process's.
    ForkedChild,
}

impl Link {
    pub(super) fn new(backend: Arc<dyn Backend>, config: &SessionConfig) -> Self {
        Self {
            backend,
            client_id: config.client_id.clone(),
            unavailable_after: config.unavailable_after,
            handshake: Handshake::default(),
            outages: Outages::default(),
            replies: Replies::default(),
            runtime: Handle::current().id(),
            process_id: process::id(),
        }
    }

    /// Checks connectivity and script permissions by revoking a ticket that does not exist.
    pub async fn ping(&self) -> Result<()> {
        self.backend.ping(&self.client_id).await
    }

    /// Like [`ping`](Self::ping), but also completes a pending handshake. Success therefore means
    /// that requests are accepted.
    pub async fn check_ready(&self) -> Result<()> {
        let result = self.ping().await;
        self.handshake.on_ping(result, self.backend.capabilities())
    }

    /// Retries transient errors for up to `limit`, and only while `may_retry` returns `true`.
    pub(super) async fn with_retry<'a, T, F>(
        &'a self,
        limit: Duration,
        mut may_retry: impl FnMut(&BackendError) -> bool,
        call: impl Fn(&'a dyn Backend) -> F,
    ) -> Result<T>
    where
        F: Future<Output = Result<T>>,
    {
        let attempt = || async {
            self.ensure_usable(self.locate_caller())?;
            let result = call(&*self.backend).await;
            // Until the first reply, these are the attempts to connect.
            if result.is_err() && self.reply_count() > 0 {
                self.on_failure();
            }
            result
        };
        let attempts = retry_transient(
            limit,
            move |error| may_retry(error).then_some(RETRY_DELAY),
            attempt,
        );
        with_timers(pin!(attempts)).await.inspect(|_| self.on_reply())
    }

    /// Awaits `operation` on the locks `names`, but fails soon after `deadline` if the backend has
    /// [stopped replying](idle_timeout). `limit` is the timeout that ends then.
    pub async fn with_idle_timeout<T>(
        &self,
        deadline: Instant,
        limit: Duration,
        names: &[impl Deref<Target: AsRef<str>>],
        operation: Pin<&mut impl Future<Output = Result<T, LockError>>>,
    ) -> Result<T, LockError> {
        let is_single_attempt = limit.is_zero();
        tokio::select! {
            biased;
            result = operation => result,
            // Boxed, and only if the operation has to wait, to keep every acquire's future small.
            error = async { Box::pin(self.replies.idle_timeout(deadline, is_single_attempt, &*self.backend, names)).await } => Err(error),
        }
    }

    pub(in crate::engine) fn on_reply(&self) {
        self.replies.count();
    }

    pub(super) fn reply_count(&self) -> u64 {
        self.replies.total()
    }

    /// Returns where the caller runs. Reading the process ID is a system call, so this does it only
    /// for a caller that is not on the client's runtime.
    pub(in crate::engine) fn locate(&self, current: Option<runtime::Id>) -> Location {
        if current == Some(self.runtime) {
            Location::OwnRuntime
        } else if process::id() == self.process_id {
            Location::Elsewhere
        } else {
            Location::ForkedChild
        }
    }

    pub(in crate::engine) fn locate_caller(&self) -> Location {
        self.locate(Handle::try_current().ok().map(|current| current.id()))
    }

    /// A client that has never connected has sent nothing, and has nothing to release.
    pub(super) fn has_connected(&self) -> bool {
        self.handshake.is_complete()
    }

    pub(super) fn ensure_usable(&self, caller: Location) -> Result<()> {
        if caller == Location::ForkedChild {
            return Err(BackendError::permanent(
                "this client was created before the process forked (connect a new client in the child)",
            ));
        }
        self.handshake.ensure_complete()
    }
}
