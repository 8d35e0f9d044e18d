//! Moves a ticket's node to its session's current lease, before the node is reported as a hold.
//!
//! The node keeps its create revision, and with it its queue position. However, Go's `RWMutex`
//! orders keys by their last modification and would overlook it. A node with such a successor
//! therefore stays on its lease, where it is as exposed to a stalled leader as Go's own keys.

use super::connection::Connection;
use super::keys::{Keys, is_go_rw_mutex};
use super::proto::{Compare, RequestOp, TxnRequest};
use super::session::Leases;
use crate::backend::ephemeral::Queue;
use crate::protocol::{BackendError, Request, Result};

/// Returns whether a move was attempted, in which case `queue` must be read again.
pub async fn rebind(
    connection: &Connection,
    keys: &Keys,
    leases: &Leases,
    request: &Request,
    queue: &Queue,
) -> Result<bool> {
    let mut nodes = queue.nodes.iter();
    let Some(node) = nodes.find(|node| node.data.ticket == *request.ticket) else {
        return Ok(false);
    };
    let Some(lease) = node.lease_id.filter(|lease| *lease != leases.current) else {
        return Ok(false);
    };
    if nodes.any(|successor| is_go_rw_mutex(&successor.path)) {
        if leases.earlier.contains(&lease) {
            return Ok(false);
        }
        return Err(BackendError::transient(
            "the ticket's queue node has a lease that is no longer renewed",
        ));
    }
    // A delayed request must not move the node back, or take it from a kept hold's lease.
    let mut compare = vec![Compare::has_lease(&node.path, lease)];
    for range in keys.go_rw_mutex_nodes(&request.lock) {
        compare.push(Compare::has_no_key_created_after(range, queue.revision));
    }
    let txn = TxnRequest {
        compare,
        success: vec![RequestOp::set_lease(&node.path, leases.current)],
        failure: Vec::new(),
    };
    connection.txn(txn).await?;
    Ok(true)
}
