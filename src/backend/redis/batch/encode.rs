//! Encodes a batch as the `ARGV` of the lock script.
//!
//! This file imports only `protocol`, because the simulation includes it by path.

use std::collections::HashSet;
use std::sync::atomic::{AtomicU64, Ordering::SeqCst};
use std::time::Duration;

use crate::protocol::timing::LONG_LEASE;
use crate::protocol::{Operation, Request, Strings, codec};

const GROUP_SEPARATOR: &str = "";
pub const RECLAIM: &str = "reclaim";

/// Chooses the script's name for an operation.
///
/// `free` is a release that neither looks for a kept hold nor shortens the hash's expiry.
pub struct OperationNames {
    /// `<client ID>:`. Other clients' tickets may have been kept through another connection.
    own_prefix: String,
    /// No ticket with this or a higher number has been kept.
    first_unkept: AtomicU64,
}

impl OperationNames {
    pub fn new(client_id: &str) -> Self {
        Self {
            own_prefix: format!("{client_id}:"),
            first_unkept: AtomicU64::new(0),
        }
    }

    /// Must see each request before a later one of its ticket is named.
    pub fn record(&self, operation: Operation, request: &Request) {
        if operation.keeps_hold() {
            self.first_unkept.fetch_max(request.number().saturating_add(1), SeqCst);
        }
    }

    pub fn name(&self, operation: Operation, request: &Request) -> &'static str {
        match operation {
            Operation::Acquire if request.may_rejoin && request.is_relaxed => "rejoin_wait",
            Operation::Acquire if request.may_rejoin => "rejoin",
            Operation::Acquire if request.is_relaxed => "wait",
            Operation::Release if request.lease <= LONG_LEASE && !self.may_be_kept(request) => {
                "free"
            }
            _ => operation.wire_name(),
        }
    }

    fn may_be_kept(&self, request: &Request) -> bool {
        let first_unkept = self.first_unkept.load(SeqCst);
        !request.ticket.starts_with(&self.own_prefix)
            || (first_unkept > 0 && request.number() < first_unkept)
    }
}

/// One request of a batch.
#[derive(Clone, Copy)]
pub struct Item<'a> {
    pub operation: &'static str,
    pub request: &'a Request,
    pub token_floor: i64,
}

impl Item<'_> {
    fn can_join_group_of(&self, other: &Self) -> bool {
        let (ours, theirs) = (self.request, other.request);
        // A group sends the terms of its first request, so each field of the terms has to be compared.
        let Request {
            permits,
            limit,
            lease,
            owner,
            // These reach the script in other ways, or not at all.
            lock: _,
            ticket: _,
            kind: _,
            waiter_timeout: _,
            is_relaxed: _,
            is_queued_owner: _,
            may_rejoin: _,
            token_hint: _,
            since: _,
        } = ours;
        self.operation == other.operation
            && self.token_floor == other.token_floor
            && *permits == theirs.permits
            && *limit == theirs.limit
            && *lease == theirs.lease
            && ours.has_short_timeouts() == theirs.has_short_timeouts()
            && *owner == theirs.owner
            && &*ours.ticket != GROUP_SEPARATOR
    }
}

/// Appends `ARGV`. Consecutive requests that differ only in lock and ticket form a group.
pub fn write_arguments<'a>(items: impl IntoIterator<Item = Item<'a>>, arguments: &mut Strings) {
    let mut group = None;
    for item in items {
        if group.as_ref().is_some_and(|first| item.can_join_group_of(first)) {
            arguments.push(&item.request.ticket);
            continue;
        }
        if group.replace(item).is_some() {
            arguments.push(GROUP_SEPARATOR);
        }
        arguments.push(item.operation);
        arguments.push(&item.request.ticket);
        arguments.push_with(|text| codec::encode_request(item.request, text));
        arguments.push_integer(item.token_floor);
    }
}

/// Appends `ARGV` for the reclaim of a hold that has the stored `token`, and was granted `age` ago.
pub fn write_reclaim(request: &Request, token: i64, age: Duration, arguments: &mut Strings) {
    arguments.push(RECLAIM);
    arguments.push(&request.ticket);
    arguments.push_with(|text| codec::encode_request(request, text));
    arguments.push(&format!("{token} {}", age.as_millis()));
}

/// Moves acquires to the front of a batch, but never past another request on the same lock.
///
/// This makes groups longer. It also keeps `maxmemory` effective: the server stops checking it
/// after a script's first write, so a leading release would admit every acquire behind it.
pub fn acquires_first<T>(batch: &mut Vec<T>, describe: impl Fn(&T) -> (Operation, &Request)) {
    let is_acquire = |operation| matches!(operation, Operation::Acquire | Operation::TryAcquire);
    if batch.is_sorted_by_key(|entry| !is_acquire(describe(entry).0)) {
        return;
    }
    let mut locks_behind = HashSet::with_capacity(batch.len());
    let stays_behind = |entry: &mut T| {
        let (operation, request) = describe(entry);
        if is_acquire(operation) {
            return locks_behind.contains(&request.lock);
        }
        locks_behind.insert(request.lock.clone());
        true
    };
    let behind: Vec<_> = batch.extract_if(.., stays_behind).collect();
    batch.extend(behind);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn release_is_plain_unless_the_ticket_may_be_kept_or_its_lease_is_long() {
        let names = OperationNames::new("a");
        let request = |ticket| Request::for_ticket("lock", ticket);
        let name = |request| names.name(Operation::Release, &request);
        assert_eq!(name(request("a:5")), "free");
        assert_eq!(name(request("ab:5")), "release");
        let mut long = request("a:5");
        long.lease = 2 * LONG_LEASE;
        assert_eq!(name(long), "release");

        names.record(Operation::Detach, &request("a:05.7"));
        assert_eq!(name(request("a:05.7")), "release");
        assert_eq!(name(request("a:6")), "free");
    }
}
