//! The handshake of a client that was created before its backend responded.
//!
//! The handshake detects what the server supports, so no other request may precede it. Until it
//! succeeds, requests fail with its latest error, and their callers retry as in any outage.

use std::sync::{Arc, Mutex, OnceLock, Weak};
use std::time::Duration;

use tokio::time::{Instant, sleep};

use crate::engine::session::Session;
use crate::engine::session::retry::RETRY_DELAY;
use crate::protocol::{BackendError, Capabilities, Feature, Result};
use crate::sync::MutexExt;
use crate::sync::atomic::{AtomicBool, Ordering};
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
    /// What the server must support.
    required: OnceLock<Feature>,
}

impl Handshake {
    pub fn is_complete(&self) -> bool {
        !self.is_pending.load(Ordering::Acquire)
    }

    pub fn ensure_complete(&self) -> Result<()> {
        if self.is_complete() {
            return Ok(());
        }
        self.error.lock_unpoisoned().clone().map_or(Ok(()), Err)
    }

    /// Completes a pending handshake if the ping has succeeded on a suitable server.
    pub fn on_ping(&self, mut result: Result<()>, capabilities: Capabilities) -> Result<()> {
        if let Some(&feature) = self.required.get() {
            result = result.and_then(|()| capabilities.require(feature));
        }
        let mut error = self.error.lock_unpoisoned();
        if error.is_some() {
            *error = result.clone().err();
            self.is_pending.store(error.is_some(), Ordering::Release);
        }
        result
    }
}

/// Repeats the handshake until it finds a server that has the `required` feature.
pub fn handshake_in_background(session: &Arc<Session>, server: String, required: Option<Feature>) {
    let handshake = &session.link.handshake;
    *handshake.error.lock_unpoisoned() = Some(BackendError::transient("not connected yet"));
    handshake.is_pending.store(true, Ordering::Release);
    if let Some(feature) = required {
        let _ = handshake.required.set(feature);
    }
    session.tasks.spawn(repeat_handshake(Arc::downgrade(session), server));
}

async fn repeat_handshake(session: Weak<Session>, server: String) {
    let (started, log) = (Instant::now(), ConnectionLog::default());
    while let Some(session) = session.upgrade()
        && session.ensure_open().is_ok()
    {
        let result = session.link.check_ready().await;
        if let Err(error) = &result {
            // A refusal is not an outage: callers must get that error instead.
            let is_transient =
                matches!(error, BackendError::Transient(_)) && !error.is_recovering();
            let is_overdue = started.elapsed() >= session.link.unavailable_after;
            session.link.set_has_seen_failure(is_transient && is_overdue);
        }
        drop(session);
        match result {
            Ok(()) => return log.connected(&server),
            Err(error) if error.is_recovering() => sleep(RETRY_DELAY).await,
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
