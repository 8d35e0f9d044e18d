//! Argument checks that run before a request is sent.

use std::time::Duration;

use crate::engine::{LockOptions, MAX_STORED_NAME_BYTES, Session};
use crate::error::LockError;
use crate::owner::Owner;
use crate::protocol::{ALL_PERMITS, Feature, Kind, MAX_LEASE, MIN_LEASE, TicketTags};

const MAX_NAME_BYTES: usize = 512;
pub const MAX_NAMES: usize = 65_536;
const MAX_OWNER_BYTES: usize = 1 << 20;
const MAX_PATTERN_BYTES: usize = 4096;
const MAX_FENCED_VALUE_BYTES: usize = 128 << 20;

pub fn name_count(count: usize) -> Result<(), LockError> {
    match count {
        0 => Err(LockError::Refused(
            "the list of lock names is empty: expected at least one name".into(),
        )),
        1..=MAX_NAMES => Ok(()),
        _ => Err(LockError::Refused(too_many_names())),
    }
}

pub fn too_many_names() -> String {
    format!("too many lock names: expected at most {MAX_NAMES}")
}

#[inline]
pub fn current_owner() -> Result<(), LockError> {
    Owner::current().map_or(Ok(()), |owner| {
        size("owner", owner.as_str(), MAX_OWNER_BYTES)
    })
}

/// Follows the request, which keeps the lock for as long as it can. A release would let the work repeat at once.
pub fn kept_time(time: Duration) -> Result<(), LockError> {
    match time <= MAX_LEASE {
        true => Ok(()),
        false => Err(LockError::Refused(format!(
            "cannot keep a lock for {time:?}, so it is kept for the maximum of 24 hours \
             (for a longer time, record the work with call_once)"
        ))),
    }
}

pub fn detached_time(time: Duration) -> Result<(), LockError> {
    match time <= MAX_LEASE {
        true => Ok(()),
        false => Err(LockError::Refused(format!(
            "cannot detach a lock for {time:?}: expected at most 24 hours"
        ))),
    }
}

pub fn pattern(pattern: &str) -> Result<(), LockError> {
    size("pattern", pattern, MAX_PATTERN_BYTES)
}

pub fn fenced_value(value: &str) -> Result<(), LockError> {
    size("fenced value", value, MAX_FENCED_VALUE_BYTES)
}

fn size(what: &str, text: &str, limit: usize) -> Result<(), LockError> {
    if text.len() <= limit {
        return Ok(());
    }
    Err(LockError::Refused(format!(
        "invalid {what} of {} bytes: expected at most {limit} bytes",
        text.len()
    )))
}

pub fn name(name: &str) -> Result<(), LockError> {
    match name.len() {
        1..=MAX_NAME_BYTES => Ok(()),
        MAX_STORED_NAME_BYTES.. => Err(LockError::Refused(format!(
            "invalid name of {MAX_STORED_NAME_BYTES} bytes or more: expected 1 to {MAX_NAME_BYTES} bytes"
        ))),
        length => Err(LockError::Refused(format!(
            "invalid name of {length} bytes: expected 1 to {MAX_NAME_BYTES} bytes"
        ))),
    }
}

/// Checks a key of the cache `name`, whose lock is called `name:key`.
pub fn cache_key(name: &str, key: &str) -> Result<(), LockError> {
    match MAX_NAME_BYTES.checked_sub(name.len() + 1) {
        Some(limit) if key.len() > limit => Err(LockError::Refused(format!(
            "invalid key of {} bytes for cache {name:?}: expected at most {limit} bytes \
             (use a hash of the key)",
            key.len()
        ))),
        // If the name is too long by itself, the lock's own check reports that.
        _ => Ok(()),
    }
}

pub fn options(options: &LockOptions, session: &Session) -> Result<(), LockError> {
    let LockOptions {
        kind,
        weight,
        lease,
        tags:
            TicketTags {
                is_fair,
                label: _,
                is_for_cache: _,
            },
        // Every backend accepts any value of these.
        is_dedicated: _,
        max_hold: _,
        on_wait: _,
    } = *options;
    if let Some(lease) = lease.filter(|lease| *lease != session.config.lease) {
        if !(MIN_LEASE..=MAX_LEASE).contains(&lease) {
            return Err(LockError::Refused(format!(
                "invalid lease {lease:?}: expected 1 s to 24 h"
            )));
        }
        session.capabilities().require(Feature::PerLockLeases)?;
    }
    if is_fair && kind.is_read_write() {
        session.capabilities().require(Feature::FairRwLocks)?;
    }
    match (kind, weight) {
        (Kind::Semaphore { limit }, weight) => semaphore(limit, weight, session),
        (_, 1) => Ok(()),
        (_, weight) => Err(LockError::Refused(misplaced_weight(weight))),
    }
}

pub fn misplaced_weight(weight: u32) -> String {
    format!("invalid weight {weight}: only a semaphore accepts a weight")
}

pub fn semaphore_size(limit: u32) -> Result<(), LockError> {
    if !(1..ALL_PERMITS).contains(&limit) {
        return Err(LockError::Refused(format!(
            "invalid semaphore size {limit}: expected 1 to 999,999,999 permits"
        )));
    }
    Ok(())
}

fn semaphore(limit: u32, weight: u32, session: &Session) -> Result<(), LockError> {
    semaphore_size(limit)?;
    if !(1..=limit).contains(&weight) {
        return Err(LockError::Refused(format!(
            "invalid weight {weight}: expected 1 to {limit}, the declared size of the semaphore"
        )));
    }
    let capabilities = session.capabilities();
    capabilities.require(Feature::Semaphores)?;
    if weight < limit {
        capabilities.require(Feature::CountingSemaphores)?;
    }
    Ok(())
}
