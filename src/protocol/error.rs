//! Backend failures, and their conversion to the public error types.

use std::fmt::Display;

use crate::error::{ConnectError, LockError};
use crate::telemetry::ConnectionLog;

pub type Result<T, E = BackendError> = std::result::Result<T, E>;

/// Why a request has no reply.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum BackendError {
    /// The request may or may not have been executed. Retry it with the same ticket.
    #[error("{0}")]
    Transient(String),
    /// The backend rejected the request, and would reject a retry.
    #[error("refused: {0}")]
    Permanent(String),
}

impl BackendError {
    pub fn transient(message: impl Into<String>) -> Self {
        Self::Transient(message.into())
    }

    pub fn permanent(message: impl Into<String>) -> Self {
        Self::Permanent(message.into())
    }

    /// Returns whether no server listens at the address. Drivers keep only the text of the cause.
    pub fn is_connection_refused(&self) -> bool {
        let Self::Transient(message) = self else {
            return false;
        };
        message.contains("onnection refused") || message.contains("No such file or directory")
    }

    /// Logs the end of a connection, or a failed attempt to replace it.
    pub fn log(&self, log: &ConnectionLog) {
        log.disconnected(self);
        if let Self::Permanent(cause) = self {
            log.reconnect_refused(cause);
        }
    }

    /// Prefixes the message with the address of the server that failed.
    pub fn at(self, server: &impl Display) -> Self {
        match self {
            Self::Transient(message) => Self::Transient(format!("{server}: {message}")),
            Self::Permanent(message) => Self::Permanent(format!("{server}: {message}")),
        }
    }
}

impl From<BackendError> for ConnectError {
    fn from(error: BackendError) -> Self {
        match error {
            BackendError::Transient(message) => Self::Unavailable(message),
            BackendError::Permanent(message) => Self::Refused(message),
        }
    }
}

impl From<BackendError> for LockError {
    fn from(error: BackendError) -> Self {
        match error {
            BackendError::Transient(message) => Self::Unavailable(message),
            BackendError::Permanent(message) => Self::Refused(message),
        }
    }
}
