//! What a reconnecting client remembers from one connection to the next.

use std::fmt::Display;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use crate::protocol::BackendError;
use crate::telemetry::ConnectionLog;

/// Logs each outage once, and decides what a failure to reconnect means for callers.
#[derive(Default)]
pub struct ConnectionHistory {
    log: ConnectionLog,
    has_connected: AtomicBool,
}

#[allow(dead_code, reason = "each backend uses a subset")]
impl ConnectionHistory {
    /// For an additional connection, whose configuration another connection has shown to work.
    pub fn already_connected() -> Self {
        Self {
            log: ConnectionLog::default(),
            has_connected: AtomicBool::new(true),
        }
    }

    pub fn has_connected(&self) -> bool {
        self.has_connected.load(Relaxed)
    }

    pub fn record_connection(&self, server: &impl Display) {
        self.has_connected.store(true, Relaxed);
        self.log.connected(server);
    }

    /// Logs the end of a connection, or a failed attempt to replace it.
    pub fn record_failure(&self, error: &BackendError) {
        self.log.disconnected(error);
        if let BackendError::Permanent(failure) = error {
            self.log.reconnect_refused(failure);
        }
    }

    /// Makes the connection to another `server` end this one's outage in the log.
    #[cfg(feature = "driver")]
    pub fn pass_outage_to(&self, successor: &Self, server: &impl Display) {
        self.log.pass_outage_to(&successor.log, server);
    }

    /// Returns the error that requests get while there is no connection.
    ///
    /// A refusal of the first connection is a configuration error. Once the configuration has
    /// worked, a refusal is more likely a password rotation or a failover, so callers should retry.
    pub fn error_for_callers(&self, error: BackendError) -> BackendError {
        if self.has_connected() {
            error.into_transient()
        } else {
            error
        }
    }
}
