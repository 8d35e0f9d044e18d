//! What a client sends to a backend.

use std::sync::Arc;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::signal::is_signal;
use super::{ALL_PERMITS, HANDOFF_LEASE, TicketId, generation, kept_ticket, ticket_number, volume};

/// The lock primitive that a request belongs to.
///
/// Most backends only count permits. Those that share locks with Redisson or Curator store each
/// kind in that library's format. The serialized names are part of the format of `Detached`.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Kind {
    Exclusive,
    /// Exclusive and never handed off locally, which preserves FIFO order across clients.
    Fair,
    Write,
    Read,
    Semaphore {
        limit: u32,
    },
}

impl Kind {
    /// Returns the total number of permits.
    pub fn limit(self) -> u32 {
        match self {
            Self::Semaphore { limit } => limit,
            _ => ALL_PERMITS,
        }
    }

    /// Returns the number of permits to request. `weight` applies only to semaphores.
    pub fn permits(self, weight: u32) -> u32 {
        match self {
            Self::Exclusive | Self::Fair | Self::Write => ALL_PERMITS,
            Self::Read => 1,
            Self::Semaphore { .. } => weight,
        }
    }

    pub fn is_read_write(self) -> bool {
        matches!(self, Self::Read | Self::Write)
    }

    /// Returns whether this is an exclusive, fair or write lock.
    pub fn is_exclusive(self) -> bool {
        matches!(self, Self::Write | Self::Exclusive | Self::Fair)
    }

    pub fn is_semaphore(self) -> bool {
        matches!(self, Self::Semaphore { .. })
    }
}

/// A constraint on the fencing token of a grant.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum TokenHint {
    /// A floor: a new token is no smaller, and a renewal raises the lock's token to it.
    AtLeast(i64),
    /// The token that another Redlock server granted to this ticket. The server issues the same
    /// one, unless its own token is higher or its clock is more than a second ahead.
    Match(i64),
}

/// One attempt by one client to acquire one lock.
#[derive(Clone, Debug)]
pub struct Request {
    /// The lock's name, without the namespace.
    pub lock: Arc<str>,
    /// The unique ID of the attempt: `<client>:<sequence>`, with its [tags](super::TicketTags). The
    /// sequence number is also the creation time, in microseconds since the Unix epoch.
    pub ticket: Arc<str>,
    pub kind: Kind,
    /// The number of permits requested, out of `limit`.
    pub permits: u32,
    pub limit: u32,
    /// Requests with the same owner re-enter each other's holds.
    pub owner: Option<Arc<str>>,
    pub lease: Duration,
    /// How long the backend waits for a sign of life from this waiter, at the head of the queue
    /// and again after a handoff. Both timeouts and the rechecks between them fit into one lease.
    pub waiter_timeout: Duration,
    /// The next recheck is up to [`RELAXED_RECHECK_INTERVAL`](super::RELAXED_RECHECK_INTERVAL) away.
    pub is_relaxed: bool,
    /// The ticket has an owner, and its previous request was queued instead of re-entering.
    pub is_queued_owner: bool,
    /// The ticket is fair and has been queued. If its entry is missing, it returns to its position.
    pub may_rejoin: bool,
    pub token_hint: Option<TokenHint>,
    /// For `Detach`: when the hold was granted, in the backend's own unit.
    pub since: Option<u64>,
}

impl Request {
    /// Creates a request without an owner.
    pub fn new(lock: Arc<str>, ticket: Arc<str>, kind: Kind, weight: u32, lease: Duration) -> Self {
        Self {
            lock,
            ticket,
            kind,
            permits: kind.permits(weight),
            limit: kind.limit(),
            owner: None,
            lease,
            waiter_timeout: HANDOFF_LEASE.min(Duration::from_millis(lease.as_millis() as u64 / 3)),
            is_relaxed: false,
            is_queued_owner: false,
            may_rejoin: false,
            token_hint: None,
            since: None,
        }
    }

    /// Returns whether the request leaves permits for others, as that of a reader does.
    #[allow(dead_code, reason = "used only by PostgreSQL")]
    pub fn admits_other_holders(&self) -> bool {
        self.permits < self.limit
    }

    /// Creates the minimal request that [`Operation::Revoke`] needs.
    pub fn for_ticket(lock: &str, ticket: &str) -> Self {
        Self::new(
            lock.into(),
            ticket.into(),
            Kind::Exclusive,
            1,
            Duration::ZERO,
        )
    }

    /// Returns the owner as the SQL, etcd and ZooKeeper formats store it: a request without an
    /// owner is owned by its ticket.
    pub fn owner_or_ticket(&self) -> &str {
        self.owner.as_deref().unwrap_or(&self.ticket)
    }

    /// Returns the ticket's sequence number, or zero if it has none.
    pub fn number(&self) -> u64 {
        ticket_number(&self.ticket).unwrap_or_default()
    }

    /// Returns the ticket that [`Operation::Keep`] moves the hold to. It belongs to no client, so a
    /// delayed renewal cannot shorten it and its expiry is not mistaken for a crash.
    pub fn kept_ticket(&self) -> Arc<str> {
        kept_ticket(&self.ticket).into()
    }

    /// Returns whether a cache makes this request on its own behalf.
    pub fn is_for_cache(&self) -> bool {
        let id = TicketId::parse(&self.ticket);
        self.lock.starts_with(volume::PREFIX)
            || self.lock.starts_with(generation::PREFIX)
            || id.is_for_cache()
            || id.label().is_some_and(|label| is_signal(&label))
    }

    /// Returns whether the lease is too short for the default waiter timeouts.
    pub fn has_short_timeouts(&self) -> bool {
        self.waiter_timeout < HANDOFF_LEASE
    }

    /// Returns the longest initial lease that this ticket gets in a handoff. The shortest is its
    /// `waiter_timeout`.
    pub fn handoff_lease(&self) -> Duration {
        HANDOFF_LEASE.min(self.lease)
    }
}

/// What to do with a [`Request`]. Every operation is idempotent.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Operation {
    /// Acquires the lock or joins its queue. Repeating it reports the ticket's current state, and
    /// extends a hold to the full lease.
    Acquire,
    /// Acquires the lock, or replies `Busy` without queueing.
    TryAcquire,
    /// Like `TryAcquire`, but replies `Busy` unless the owner already holds the lock.
    Reenter,
    /// Extends a hold to the full lease.
    Renew,
    /// Like `Renew`, and makes the request's owner the owner of the hold.
    Assign,
    /// Turns a hold into a kept hold, which outlives its client and expires after the lease.
    Keep,
    /// Replies with the number for [`Request::since`].
    PrepareDetach,
    /// Like `Keep`, but replies `Busy` and changes nothing if the hold conflicts with another live
    /// one that is not kept. The client that resumed it would share the lock with that re-entry.
    /// Replies `NotHeld` if [`Request::since`] is that of an earlier hold of the ticket.
    Detach,
    /// Releases a hold or leaves the queue.
    Release,
    /// Like `Release`, for an exclusive hold that was never kept, on a backend that
    /// [keeps receipts](super::Capabilities::keeps_receipts). Replies `Released` only if the ticket had
    /// its hold, and then replaces the client's receipt for the lock with one that lasts for the lease.
    Finish,
    /// Like `Release`, but needs only the ticket, and notifies the ticket's client.
    Revoke,
    /// Moves the hold of the ticket in `owner` to this ticket, with at most `permits` permits.
    Transfer,
    /// Replies with the number for the ticket of a `Resize`: the server's time in microseconds, or
    /// more if needed to exceed that of the last `Resize`.
    PrepareResize,
    /// Makes `permits` the size of the semaphore that clients declare with `limit`. Zero is stored
    /// as a hold of [`PAUSE_TICKET`](super::PAUSE_TICKET). Replies `LimitMismatch` if the
    /// semaphore is resized, or else held, under another limit. Unless the ticket's number exceeds
    /// that of the last `Resize`, it changes nothing and counts as applied before that one.
    Resize,
    /// Reads a semaphore's current size.
    ReadSize,
}

impl Operation {
    /// Returns whether a grant means that the hold has moved to its kept ticket.
    pub fn keeps_hold(self) -> bool {
        matches!(self, Self::Keep | Self::Detach)
    }

    /// Returns the operation's name in the Lua scripts and SQL functions.
    pub fn wire_name(self) -> &'static str {
        match self {
            Self::Acquire => "acquire",
            Self::TryAcquire => "try",
            Self::Reenter => "enter",
            Self::Renew => "renew",
            Self::Assign => "assign",
            Self::Keep => "keep",
            Self::PrepareDetach => "since",
            Self::Detach => "detach",
            Self::Release => "release",
            Self::Finish => "finish",
            Self::Revoke => "end",
            Self::Transfer => "transfer",
            Self::PrepareResize => "prepare",
            Self::Resize => "resize",
            Self::ReadSize => "size",
        }
    }
}
