//! The operations that have a precondition which the schema's functions do not check.
//!
//! The client sends the check and the operation in one message, which the server runs as one
//! transaction. It therefore never waits for the client, and needs no new function, which a role
//! without DDL rights could not install.

use super::keys::escape;
use crate::protocol::{ALL_PERMITS, HANDOFF_LEASE, Operation, Request};

/// Returns the statements for `operation`, if it has a precondition. The last row is the reply.
pub fn statements(operation: Operation, key: &str, request: &Request) -> Option<String> {
    let Request { permits, limit, .. } = request;
    let (stored_operation, refusal) = match operation {
        Operation::Detach => (Operation::Keep, reentered(key, request)),
        Operation::Resize => (Operation::Resize, other_limit(key, *limit)),
        _ => return None,
    };
    // The check has a statement after the mutex, so that its snapshot includes every earlier grant.
    Some(format!(
        "SET TRANSACTION ISOLATION LEVEL READ COMMITTED;
        SELECT lockwright.serialize_v2({key});
        SELECT coalesce(({refusal}),
            lockwright.lock_v2('{name}', {key}, {ticket}, {permits}, {limit}, {lease}, {owner}, {handoff}))",
        name = stored_operation.wire_name(),
        key = literal(key),
        ticket = literal(&request.ticket),
        lease = request.lease.as_millis(),
        owner = literal(request.owner_or_ticket()),
        handoff = HANDOFF_LEASE.as_millis(),
    ))
}

/// Selects `busy` if the hold conflicts with another live one that is not kept.
fn reentered(key: &str, request: &Request) -> String {
    format!(
        "SELECT 'busy' FROM lockwright.ticket
        WHERE lock = {key} AND token IS NOT NULL AND ends > clock_timestamp()
            AND strpos(ticket, '/kept:') = 0
        HAVING count(*) > 1 AND bool_or(permits = {ALL_PERMITS}) AND bool_or(ticket = {ticket})",
        key = literal(key),
        ticket = literal(&request.ticket),
    )
}

/// Selects `limit <limit>` if the semaphore is resized, or else held, under another limit.
fn other_limit(key: &str, limit: u32) -> String {
    format!(
        "SELECT 'limit ' || nullif(coalesce(
            (SELECT token FROM lockwright.fenced WHERE name = 'size ' || {key} AND number <> token),
            (SELECT max(total) FROM lockwright.ticket WHERE lock = {key} AND total < {ALL_PERMITS}
                AND token IS NOT NULL AND ends > clock_timestamp())
        ), {limit})",
        key = literal(key),
    )
}

/// Returns an escape string constant, which does not depend on `standard_conforming_strings`.
fn literal(text: &str) -> String {
    let quoted = escape(text).replace('\\', r"\\").replace('\'', "''");
    format!("E'{quoted}'")
}
