//! Backend failures, and their conversion to the public error types.

use std::fmt::Display;
use std::io;

use crate::error::{ConnectError, LockError};

pub type Result<T, E = BackendError> = std::result::Result<T, E>;

/// Why a request has no reply.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum BackendError {
    /// The request may or may not have been executed. Retry it with the same ticket.
    #[error("{0}")]
    Transient(Failure),
    /// The backend rejected the request, and would reject a retry.
    #[error("refused: {0}")]
    Permanent(Failure),
}

/// What went wrong: a message for people, and a [`Cause`] for code.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("{message}")]
pub struct Failure {
    message: Box<str>,
    cause: Cause,
}

/// The failures that some caller treats specially.
///
/// The code that creates an error decides its cause. Callers match on the cause and never on the
/// message, which gains a prefix and a remedy on its way up, and can quote a lock's name.
#[derive(Clone, PartialEq, Eq, Debug)]
#[allow(dead_code, reason = "each backend uses a subset")]
pub enum Cause {
    /// [`Backend::close`](super::Backend::close) was called.
    Closed,
    /// The first attempt to connect is still in progress.
    NotConnectedYet,
    /// No server listens at the address.
    ConnectionRefused,
    /// The server may have lost its data, and waits for its holders. That is a delay, and no outage.
    Recovering,

    /// Redis requires a password, and got none.
    PasswordRequired,
    /// Redis has rejected the user or the password.
    WrongPassword,
    /// Redis's ACL denies the command, a key or a channel.
    Denied,
    /// Redis does not have the command.
    UnknownCommand,
    /// Redis has lost the scripts that the connection loaded.
    ScriptMissing,
    /// The Redis server has become a replica.
    ReadOnly,
    /// Redis has reached `maxmemory`.
    OutOfMemory,
    /// A Redis key has another application's data.
    ForeignData,
    /// The owner holds the name as a different kind of Redisson lock.
    KindMismatch,
    /// Another node of the Redis cluster serves the key's slot.
    SlotMoved,
    /// The key's slot is migrating. The target is known if that node already has the key.
    SlotMigrating(Option<Box<MigrationTarget>>),

    /// etcd no longer has the lease.
    LeaseMissing,
    /// etcd has compacted the revision.
    Compacted,

    Other,
}

/// The node that an `ASK` redirect names.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct MigrationTarget {
    /// `None` stands for the host of the node that sent the redirect.
    pub host: Option<String>,
    pub port: u16,
}

impl From<&io::Error> for Cause {
    fn from(error: &io::Error) -> Self {
        match error.kind() {
            io::ErrorKind::ConnectionRefused => Self::ConnectionRefused,
            _ => Self::Other,
        }
    }
}

impl BackendError {
    pub fn transient(message: impl Into<String>) -> Self {
        Self::Transient(Failure::new(message.into()))
    }

    pub fn permanent(message: impl Into<String>) -> Self {
        Self::Permanent(Failure::new(message.into()))
    }

    /// Returns the error of every call to a closed backend.
    pub fn closed() -> Self {
        Self::permanent("the client is closed").with_cause(Cause::Closed)
    }

    pub fn recovering() -> Self {
        Self::transient(
            "the server is new or may have lost data, so it grants nothing for up to 4 s, while \
             holders reclaim their locks",
        )
        .with_cause(Cause::Recovering)
    }

    pub fn is_recovering(&self) -> bool {
        *self.cause() == Cause::Recovering
    }

    /// Turns the failure to list a migrating lock into an empty listing. Without permission for
    /// `ASKING`, such a lock cannot be followed.
    pub fn omit_migrating<T>(self) -> Result<Vec<T>> {
        match self.cause() {
            Cause::SlotMigrating(_) => Ok(Vec::new()),
            _ => Err(self),
        }
    }

    pub fn cause(&self) -> &Cause {
        let (Self::Transient(failure) | Self::Permanent(failure)) = self;
        &failure.cause
    }

    pub fn with_cause(mut self, cause: Cause) -> Self {
        let (Self::Transient(failure) | Self::Permanent(failure)) = &mut self;
        failure.cause = cause;
        self
    }

    /// Makes the error one that the engine retries.
    #[allow(dead_code, reason = "only the network backends call it")]
    pub fn into_transient(self) -> Self {
        let (Self::Transient(failure) | Self::Permanent(failure)) = self;
        Self::Transient(failure)
    }

    /// Rewrites the message, and keeps the cause.
    pub fn map_message(mut self, rewrite: impl FnOnce(&str) -> String) -> Self {
        let (Self::Transient(failure) | Self::Permanent(failure)) = &mut self;
        failure.message = rewrite(&failure.message).into();
        self
    }

    /// Prefixes the message with the address of the server that failed.
    pub fn at(self, server: &impl Display) -> Self {
        self.map_message(|message| format!("{server}: {message}"))
    }

    /// Returns whether no server listens at the address.
    pub fn is_connection_refused(&self) -> bool {
        *self.cause() == Cause::ConnectionRefused
    }
}

impl Failure {
    fn new(message: String) -> Self {
        Self {
            message: message.into(),
            cause: Cause::Other,
        }
    }
}

impl From<BackendError> for ConnectError {
    fn from(error: BackendError) -> Self {
        match error {
            BackendError::Transient(failure) => Self::Unavailable(failure.message.into()),
            BackendError::Permanent(failure) => Self::Refused(failure.message.into()),
        }
    }
}

impl From<BackendError> for LockError {
    fn from(error: BackendError) -> Self {
        match error {
            _ if *error.cause() == Cause::Closed => Self::Closed,
            BackendError::Transient(failure) => Self::Unavailable(failure.message.into()),
            BackendError::Permanent(failure) => Self::Refused(failure.message.into()),
        }
    }
}
