//! Ends a client's previous session, so that it has at most one on a server.
//!
//! The server does not notice a half-open connection. Each session therefore holds a named lock, by
//! which its successor finds it. Session IDs are reused after a restart, so remembering the ID would
//! not be safe.
//!
//! Only an idle session is killed. One that is committing may be waiting for a replica on behalf of
//! a whole commit group, and MariaDB would then acknowledge the other sessions' commits without it.

use super::connection::Connection;
use super::error::{classify, server_code};
use crate::protocol::{BackendError, Result};

/// Waits briefly for the previous session to end, and registers `connection` in its place.
pub async fn replace(connection: &mut Connection, client_id: &str) -> Result<()> {
    // The full ID could exceed the 64-character limit. Its suffix is random and hexadecimal.
    let suffix = client_id.rsplit('-').next().unwrap_or_default();
    let name = format!("'lockwright:{suffix}'");
    let register = |seconds| format!("SELECT GET_LOCK({name}, {seconds}) IS TRUE");
    if connection.read::<bool>(&register(0)).await? == [true] {
        return Ok(());
    }
    // The server refuses to kill session 0, or one that has just ended.
    if let Err(error) = connection.execute(&kill_if_idle(&name)).await
        && server_code(&error).is_none()
    {
        return Err(classify(error));
    }
    if connection.read::<bool>(&register(1)).await? == [true] {
        return Ok(());
    }
    Err(BackendError::transient(
        "the server is still executing an earlier request",
    ))
}

/// The session is first marked as replaced, which `lockwright_require_primary_v1` checks. A delayed
/// request thus cannot start a commit between the check for idleness and the kill.
fn kill_if_idle(lock_name: &str) -> String {
    format!(
        "SET @previous = COALESCE(IS_USED_LOCK({lock_name}), 0);
        DO GET_LOCK(CONCAT('lockwright:replaced:', @previous), 0);
        SET @idle = (SELECT COALESCE(MAX(id), 0) FROM information_schema.processlist
            WHERE id = @previous AND command = 'Sleep');
        KILL CONNECTION @idle"
    )
}
