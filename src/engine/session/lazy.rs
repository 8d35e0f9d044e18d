//! The handshake of a client that was created before its backend responded.
//!
//! The handshake detects what the server supports, so no other request may precede it. Until it
//! succeeds, requests fail with its latest error, and their callers retry as in any outage.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::{RETRY_DELAY, Session};
use crate::protocol::{BackendError, Feature, Result};
use crate::runtime;
use crate::sync::MutexExt;
use crate::telemetry::ConnectionLog;

/// A refusal usually lasts until an operator acts.
const REFUSED_RETRY_DELAY: Duration = Duration::from_secs(1);

/// An ordinary handshake can take this long, so it is not worth a warning.
const WARN_AFTER: Duration = Duration::from_secs(1);

#[derive(Default)]
pub(super) struct Handshake {
    /// Spares a connected client the mutex.
    is_pending: AtomicBool,
    error: Mutex<Option<BackendError>>,
}

impl Handshake {
    fn record(&self, result: Result<()>) {
        let mut error = self.error.lock_unpoisoned();
        *error = result.err();
        self.is_pending.store(error.is_some(), Ordering::Release);
    }
}

impl Session {
    /// Repeats the handshake until it finds a server that has the `required` feature.
    pub fn handshake_in_background(self: &Arc<Self>, required: Option<Feature>) {
        (self.handshake).record(Err(BackendError::transient("not connected yet")));
        runtime::spawn(repeat_handshake(Arc::downgrade(self), required));
    }

    pub(super) fn has_connected(&self) -> bool {
        !self.handshake.is_pending.load(Ordering::Acquire)
    }

    pub(super) fn ensure_connected(&self) -> Result<()> {
        if self.has_connected() {
            return Ok(());
        }
        let error = self.handshake.error.lock_unpoisoned().clone();
        error.map_or(Ok(()), Err)
    }
}

async fn repeat_handshake(session: Weak<Session>, required: Option<Feature>) {
    let (started, log) = (Instant::now(), ConnectionLog::default());
    while let Some(session) = session.upgrade()
        && session.ensure_open().is_ok()
    {
        let result = session.ping().await.and_then(|()| {
            required.map_or(Ok(()), |feature| session.capabilities().require(feature))
        });
        session.handshake.record(result.clone());
        drop(session);
        match result {
            Ok(()) => return log.connected(&"the backend"),
            Err(BackendError::Permanent(cause)) => {
                log.refused(&cause);
                sleep(REFUSED_RETRY_DELAY).await;
            }
            Err(BackendError::Transient(cause)) => {
                if started.elapsed() >= WARN_AFTER {
                    log.unreachable(&cause);
                }
                sleep(RETRY_DELAY).await;
            }
        }
    }
}
