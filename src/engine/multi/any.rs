//! `lock_any`: try a few random names, then queue for all of them.

use std::sync::Arc;

use futures_util::stream::{FuturesUnordered, StreamExt};
use tokio::time::Instant;

use crate::engine::acquire::table::LockEntry;
use crate::engine::acquire::{Acquire, AcquireResult};
use crate::error::LockError;

/// Acquires whichever entry becomes available first, or re-enters that of an enclosing call.
pub async fn acquire_any(
    acquire: Acquire<'_>,
    entries: &[Arc<LockEntry>],
    deadline: Instant,
) -> AcquireResult {
    let mut enclosing = entries.iter().filter(|entry| acquire.enclosing(entry).is_some());
    if let Some(part) = enclosing.find_map(|entry| acquire.try_local(entry)) {
        return Ok(Some(part));
    }
    let can_wait = || Instant::now() < deadline;
    let mut candidates: Vec<_> = entries.iter().collect();
    fastrand::shuffle(&mut candidates);
    if can_wait() {
        // Trying pays off while it is much cheaper than queueing for every name.
        candidates.truncate((entries.len() / 16).max(2));
    }
    for entry in candidates {
        match acquire.run_boxed(entry, Instant::now()).await {
            Ok(None) | Err(LockError::Deadlock) => {}
            // A caller that can wait also tolerates a longer outage than one attempt does.
            Err(LockError::Unavailable(_)) if can_wait() => break,
            result => return result,
        }
    }
    if !can_wait() {
        return Ok(None);
    }

    // Returning drops the other attempts, which releases any surplus grants.
    let mut attempts: FuturesUnordered<_> =
        entries.iter().map(|entry| acquire.run_boxed(entry, deadline)).collect();
    let mut fallback = Ok(None);
    while let Some(result) = attempts.next().await {
        match result {
            Ok(None) => {}
            // Another name may still succeed.
            Err(LockError::Deadlock) => fallback = result,
            result => return result,
        }
    }
    fallback
}
