//! The operations that have a precondition which the stored procedures do not check.
//!
//! The client sends the check and the operation as one transaction in one packet. It needs no new
//! procedure, which a user without DDL rights could not install.

use super::connection::Connection;
use super::keys::literal;
use crate::protocol::{ALL_PERMITS, BackendError, Operation, Request, Result, codec};

/// Returns the statements for `operation`, if it has a precondition. They select its reply.
pub fn statements(operation: Operation, key: &str, request: &Request) -> Option<String> {
    let Request { permits, limit, .. } = request;
    let (stored_operation, refusal) = match operation {
        Operation::Detach => (Operation::Keep, reentered(key, request)),
        Operation::Resize => (Operation::Resize, other_limit(key, *limit)),
        _ => return None,
    };
    let arguments = format!(
        "{}, {}, '', {permits}, {limit}, {}, 0, {}, 0, @now, @reply",
        literal(key),
        literal(&*request.ticket),
        request.lease.as_micros(),
        codec::encode_token_hint(request.token_hint),
    );
    // `size` locks the name's row and changes nothing.
    Some(format!(
        "CALL lockwright_require_primary_v1();
        CALL lockwright_now_v1(@now);
        START TRANSACTION;
        CALL lockwright_dispatch_v1('size', {arguments});
        SELECT ({refusal}) INTO @refusal;
        CALL lockwright_dispatch_v1(IF(@refusal IS NULL, '{}', 'size'), {arguments});
        COMMIT;
        SELECT COALESCE(CAST(@refusal AS BINARY), @reply)",
        stored_operation.wire_name()
    ))
}

/// Runs the result of [`statements`], and returns the reply.
pub async fn execute(connection: &mut Connection, statements: &str) -> Result<String> {
    let result = connection.query::<String>(statements).await;
    // The server skips the remaining statements. After any other error, the session is closed.
    if let Err(BackendError::Permanent(_)) = result {
        connection.query::<String>("ROLLBACK").await?;
    }
    Ok(result?.concat())
}

/// Selects `busy` if the hold conflicts with another live one that is not kept.
fn reentered(key: &str, request: &Request) -> String {
    format!(
        "SELECT 'busy' FROM lockwright_holds own JOIN lockwright_holds other
            ON other.lock_name = own.lock_name AND LOCATE('/kept:', other.ticket) = 0
                AND GREATEST(own.permits, other.permits) = {ALL_PERMITS}
        WHERE own.lock_name = {} AND own.ticket = {} AND other.ticket <> own.ticket
            AND own.expires_at > @now AND other.expires_at > @now
        LIMIT 1",
        literal(key),
        literal(&*request.ticket),
    )
}

/// Selects `limit <limit>` if the semaphore is resized, or else held, under another limit.
fn other_limit(key: &str, limit: u32) -> String {
    format!(
        "SELECT CONCAT('limit ', NULLIF(COALESCE(resized_from, (
            SELECT MAX(hold.permit_limit) FROM lockwright_holds hold
            WHERE hold.lock_name = {key} AND hold.permit_limit < {ALL_PERMITS} AND expires_at > @now
        )), {limit}))
        FROM lockwright_locks WHERE lock_name = {key}",
        key = literal(key),
    )
}
