//! What a backend sends to a client: replies to requests, and unsolicited events.

use std::sync::Arc;
use std::time::Duration;

use super::{DataLoss, LostWrites};

/// The outcome of an [`Operation`](super::Operation).
#[derive(Clone, Copy, PartialEq, Debug)]
pub enum Reply {
    Granted(Grant),
    /// The ticket is in the queue, behind `position` other waiters.
    Queued {
        position: u64,
    },
    /// The same, after the ticket has used its [`may_rejoin`](super::Request::may_rejoin). At position 0,
    /// the same call may have handed the lock to it.
    Rejoined {
        position: u64,
    },
    /// The lock is not available, and the ticket was not queued.
    Busy,
    /// The owner requested an upgrade to a write lock while other readers hold the lock.
    Deadlock,
    /// The name is in use as a semaphore with this other limit.
    LimitMismatch(u32),
    /// A semaphore's current size. In reply to an acquire, the request has become too large for it.
    Size(u32),
    /// What a `Resize` or `Detach` must carry, so that a delayed copy of it does no harm.
    Number(u64),
    /// The ticket does not hold the lock.
    NotHeld,
    /// The ticket held the lock until this request released it.
    Released,
}

/// The terms on which a ticket holds a lock.
#[derive(Clone, Copy, PartialEq, Debug)]
pub struct Grant {
    /// The fencing token, which increases with every exclusive grant.
    pub token: i64,
    /// Whether another ticket is already waiting.
    pub is_contended: bool,
    pub lease: Duration,
}

/// A notification from the backend. Events can be lost or delayed, and can overtake replies.
#[derive(Clone, PartialEq, Debug)]
pub enum Event {
    /// The lock was handed off to this waiting ticket.
    Granted {
        lock: Arc<str>,
        ticket: Arc<str>,
        grant: Grant,
    },
    /// The lock may be available, so this ticket should repeat its request. Sent by backends on
    /// which a notification alone does not prove a grant.
    Recheck { lock: Arc<str>, ticket: Arc<str> },
    /// The queue waits for absent fair waiters. A request after `remaining` ends that wait.
    Stalled {
        lock: Arc<str>,
        ticket: Arc<str>,
        remaining: Duration,
    },
    /// Another ticket is waiting behind this one.
    Contended { lock: Arc<str>, ticket: Arc<str> },
    /// This ticket's hold expired or was released by force.
    Revoked { ticket: Arc<str> },
    /// Events are lost from now on.
    Disconnected,
    /// [`Backend::is_reachable`](super::Backend::is_reachable) may have become false. No event is lost.
    #[allow(dead_code, reason = "only etcd and ZooKeeper send it")]
    Unreachable,
    /// Events are delivered again, possibly by a different server.
    ///
    /// The first one casts no doubt on any ticket. So a backend must send this or `Disconnected` for a
    /// connection that has served a request, before it reports another connection.
    Reconnected,
    /// The client has moved to another primary, which may lack the former one's latest changes.
    PrimaryChanged(LostWrites),
    /// A server may have lost its data. Events are lost until it has recovered, which a
    /// [`Reconnected`](Self::Reconnected) reports.
    #[allow(dead_code, reason = "only Redis sends it")]
    DataLost(DataLoss),
    /// A primary may have been replaced, so holds must not outlast what its replicas have. See
    /// [`Backend::possibly_lost`](super::Backend::possibly_lost).
    #[allow(dead_code, reason = "only Redis sends it")]
    Unconfirmed,
}
