//! The URL option `replicas`: a write counts only once that many replicas have acknowledged it.

use super::{Connection, Socket, UNREPLICATED};
use crate::backend::redis::scripts;
use crate::protocol::{BackendError, Result, Strings};

impl Connection {
    /// Waits for the replicas if `reply` reports a write that must survive a failover.
    pub(super) async fn confirm_replication(
        &self,
        socket: &Socket,
        command: &Strings,
        reply: Strings,
    ) -> Result<Strings> {
        let is_user_data = reply.get(0) == Some("value");
        if is_user_data || !reply.iter().any(needs_replication) {
            return Ok(reply);
        }
        let Err(error) = socket.raw.wait_for_replicas(self.replicas).await else {
            return Ok(reply);
        };
        let script = socket.config.polling.select(&scripts::LOCK);
        let is_batch = reply.len() > 1 && command.get(1) == Some(script.sha1());
        if !is_batch || matches!(error, BackendError::Permanent(_)) {
            return Err(error);
        }
        // The other replies of a batch are valid without the replicas.
        let failure = format!("{UNREPLICATED}{}: {error}", socket.raw.address);
        let confirmed = |line| {
            if needs_replication(line) {
                &failure
            } else {
                line
            }
        };
        Ok(reply.iter().map(confirmed).collect())
    }
}

/// Returns whether a script reported a grant, a size or a fenced write.
fn needs_replication(line: &str) -> bool {
    line.starts_with("granted") || line.starts_with("size ") || line == "written"
}
