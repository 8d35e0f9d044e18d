//! Looks up, names and revokes the holders of a lock.

use lockwright::cli_support::{ClientId, find_lock};
use lockwright::{Client, LockError, TicketInfo};

use crate::output::escape_controls;

#[derive(Debug, thiserror::Error)]
pub enum RevokeError {
    /// No hold was revoked.
    #[error(transparent)]
    Lookup(#[from] LockError),
    /// The backend may have revoked some or all of the holds. Has the cause.
    #[error("{0}")]
    Unconfirmed(String),
}

/// Revokes only the given holds, so that a client that acquired the lock while the operator was
/// deciding keeps it. Returns whether any of them still existed.
pub async fn revoke(client: &Client, name: &str, tickets: &[String]) -> Result<bool, RevokeError> {
    let Some(mut lock) = find_lock(client, name).await? else {
        return Ok(false);
    };
    lock.holders.retain(|holder| tickets.contains(&holder.ticket));
    client.force_release(&lock).await.map_err(|error| {
        RevokeError::Unconfirmed(match error {
            // Its message advises a retry, which could release the next holder.
            LockError::Unavailable(cause) => cause,
            error => error.to_string(),
        })
    })?;
    Ok(!lock.holders.is_empty())
}

pub fn is_kept(ticket: &TicketInfo) -> bool {
    ClientId::new(&ticket.client).is_kept()
}

/// Returns the printable client name, without the random suffix of its ID.
pub fn client_name(ticket: &TicketInfo) -> String {
    name_in(&ticket.client)
}

/// Like [`client_name`], for a client ID.
pub fn name_in(id: &str) -> String {
    escape_controls(ClientId::new(id).name())
}

/// Returns the printable client name with the label and the owner or task, such as `web-3, task 17`.
pub fn describe(ticket: &TicketInfo) -> String {
    let mut name = client_name(ticket);
    if let Some(label) = &ticket.label {
        name = format!("{name} \"{}\"", escape_controls(label));
    }
    if is_kept(ticket) {
        format!("{name}, kept")
    } else if let Some(owner) = &ticket.owner {
        // The full ID would allow re-entering the lock. `Debug` shows only a prefix.
        let redacted = escape_controls(&format!("{owner:?}"));
        let prefix = redacted.trim_start_matches("Owner(").trim_end_matches("..)");
        format!("{name}, owner {prefix}")
    } else if let Some(task) = ticket.task {
        format!("{name}, task {task}")
    } else {
        name
    }
}
