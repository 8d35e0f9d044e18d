//! What a handshake establishes, and the next one needs to resume the session.

use std::time::Duration;

use bytes::Bytes;

/// The default value requests a new session.
#[derive(Clone, Default)]
pub struct SessionInfo {
    pub id: i64,
    /// The shortest timeout that the session has had.
    pub timeout: Duration,
    pub(super) password: Bytes,
}
