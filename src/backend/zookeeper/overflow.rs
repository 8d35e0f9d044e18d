//! Recovery from the overflow of a lock's sequence counter.
//!
//! The counter has 32 bits and lasts as long as the lock's znode, which a busy lock keeps forever.
//! At the end of its range, the server repeats 2^31 - 1 or issues negative numbers. A node with
//! such a number may wait for older nodes, but is never granted the lock. Its client deletes it
//! and then the empty parent, which restarts the counter. Tokens do not depend on the counter.
//!
//! The recovery waits for the holders to release. Waiters lose their positions, and Curator takes no part.
//! Acquiring fails with `Refused` if the znode has data or a custom ACL, and with `Unavailable` while it has
//! other children.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::sleep;

use super::client::{Acl, Client, Error};
use super::keys::has_overflowed;
use crate::backend::ephemeral::Queue;
use crate::protocol::{BackendError, Request, Result};

const RESET_ATTEMPTS: usize = 20;
const RESET_INTERVAL: Duration = Duration::from_millis(50);

/// Hides the ticket's node if it has overflowed and has nothing left to wait for.
pub fn withhold_grant(queue: &mut Queue, request: &Request) {
    let is_own = |ticket: &str| *ticket == *request.ticket;
    if let Some(index) = queue.nodes.iter().position(|node| is_own(&node.data.ticket))
        && has_overflowed(&queue.nodes[index].path)
        && (index < queue.holders().len() || has_overflowed(&queue.nodes[0].path))
    {
        Arc::make_mut(&mut queue.nodes).remove(index);
    }
}

/// Deletes the overflowed `node`. Then deletes its lock's znode as soon as that is empty, unless
/// another client does so first.
pub async fn reset_counter(client: &Client, path: &str, node: &str) -> Result<()> {
    // Read back, because the server replaces `creator` with the client's identities.
    let (own_acl, _) = client.get_acl(node).await?;
    client.delete(node, None).await?;
    let mut first_seen = None;
    for _ in 0..RESET_ATTEMPTS {
        let (acl, stat) = match client.get_acl(path).await {
            Err(Error::NoNode) => return Ok(()),
            result => result?,
        };
        if *first_seen.get_or_insert(stat.czxid) != stat.czxid {
            return Ok(());
        }
        if stat.data_length > 0 || (acl != own_acl && acl != Acl::open()) {
            return Err(BackendError::permanent(format!(
                "znode {path:?} has run out of sequence numbers, and has data or an ACL that \
                 lockwright did not write (delete and recreate it)"
            )));
        }
        match client.delete(path, Some(stat.version)).await {
            Ok(()) | Err(Error::NoNode) => return Ok(()),
            Err(Error::NotEmpty) => sleep(RESET_INTERVAL).await,
            Err(error) => return Err(error.into()),
        }
    }
    Err(BackendError::transient(format!(
        "znode {path:?} has run out of sequence numbers, and cannot be reset while it has children"
    )))
}
