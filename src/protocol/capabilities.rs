//! What a backend supports, and the constants that the engine adapts to.
//!
//! Some are known only once it has connected, so do not cache them.

use std::num::NonZeroU32;
use std::time::Duration;

use super::TicketAlphabet;
use super::error::{BackendError, Result};

/// An optional part of the protocol.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Feature {
    /// Semaphore requests of any form.
    Semaphores,
    /// Semaphores that admit several holders at once.
    CountingSemaphores,
    /// `Backend::write_fenced`, `Backend::fence_and_read` and `Backend::read_fenced`.
    FencedValues,
    /// `Operation::Keep`.
    KeptHolds,
    /// `Event::Contended`, which tells a client when to release a lock that it is only caching.
    ContentionEvents,
    /// `Backend::fence_sql`.
    TransactionFencing,
    /// An owner can have several holds on one lock, from any client.
    RemoteReentry,
    /// `Operation::Assign`.
    Assign,
    /// Requests with a lease other than the client's.
    PerLockLeases,
    /// Another library's clients wait only for their own kind of lock, so one hold cannot stand for two kinds.
    SeparateKinds,
    /// `Operation::Detach` and `Operation::Transfer`.
    Transfer,
    /// `Operation::PrepareResize`, `Operation::Resize` and `Operation::ReadSize`.
    Resize,
    /// `Backend::delete_fenced`.
    FencedDelete,
    /// Readers and writers wait in one FIFO queue.
    FairRwLocks,
}

/// A backend's description of itself. Callers check it before they send a request.
#[derive(Clone, Copy, Debug)]
pub struct Capabilities {
    /// The backend's name in error messages.
    pub name: &'static str,
    pub features: &'static [Feature],
    /// The most requests that one `Backend::renew_batch` call accepts.
    pub renewal_batch_size: usize,
    /// An acquire collects its grant in several steps. A later renewal can therefore find the ticket
    /// not yet granted, and a waiter can have part of a grant.
    pub acquires_in_steps: bool,
    /// `Operation::Finish` and `Backend::has_receipt` are available.
    pub keeps_receipts: bool,
    /// `Request::may_rejoin` is honored.
    pub restores_positions: bool,
    pub ticket_alphabet: TicketAlphabet,

    /// Waiters must poll, because the backend sends no handoff events.
    pub needs_polling: bool,
    /// Each name's recheck costs a request, and `Request::is_relaxed` is honored.
    pub prefers_relaxed_rechecks: bool,
    /// On such a backend, a client relaxes its rechecks while it waits for more names than this.
    pub max_names_at_full_rate: usize,
    /// How many waiters at the front of a queue always recheck, or `None` if all do. The others poll
    /// `Backend::queue_idle_time`, so any waiter's request must serve the whole queue.
    pub backoff_threshold: Option<NonZeroU32>,
    /// A waiter's entry expires unless that ticket repeats its own request, even while others do.
    pub expires_each_waiter: bool,

    /// How long it may take until a holder learns of a waiter, beyond the time in transit.
    pub event_delay: Duration,
    /// A waiter's recheck repeats `Event::Contended`. Otherwise only a renewal makes up for a lost one.
    pub repeats_contention_events: bool,

    /// The backend finds a new primary by itself, and then sends `Event::PrimaryChanged`.
    pub can_change_primary: bool,
    /// Locks can be on different servers, now or after a resharding.
    pub is_sharded: bool,
}

impl Capabilities {
    /// Describes a backend on one server that sends events, and that batches nothing.
    pub const fn new(name: &'static str, features: &'static [Feature]) -> Self {
        Self {
            name,
            features,
            renewal_batch_size: 1,
            acquires_in_steps: false,
            keeps_receipts: false,
            restores_positions: false,
            ticket_alphabet: TicketAlphabet::Base64,
            needs_polling: false,
            prefers_relaxed_rechecks: false,
            // At the default interval, they cause about 400 requests a second.
            max_names_at_full_rate: 600,
            backoff_threshold: None,
            expires_each_waiter: false,
            event_delay: Duration::ZERO,
            repeats_contention_events: true,
            can_change_primary: false,
            is_sharded: false,
        }
    }

    pub fn supports(&self, feature: Feature) -> bool {
        self.features.contains(&feature)
    }

    /// Fails unless the backend supports `feature`.
    pub fn require(&self, feature: Feature) -> Result<()> {
        if self.supports(feature) {
            Ok(())
        } else {
            Err(self.unsupported(feature))
        }
    }

    /// Returns the error for a missing feature, which names an alternative.
    pub fn unsupported(&self, feature: Feature) -> BackendError {
        let explanation = match feature {
            Feature::Semaphores => "semaphores (use lock_any with one name per permit)",
            Feature::CountingSemaphores => {
                "semaphores with several holders (use lock_any with one name per permit)"
            }
            Feature::FencedValues => "fenced values (compare fencing tokens in your own database)",
            Feature::RemoteReentry => {
                "downgrade (keep the write lock, or release it and acquire a read lock)"
            }
            Feature::Assign => {
                "changing the owner of a held lock (acquire it as that owner in the outermost caller)"
            }
            Feature::PerLockLeases => "a lease per lock (connect a second client with that lease)",
            Feature::SeparateKinds => "separate kinds of lock with one name (use different names)",
            Feature::Transfer => "detach or release_permits (use Redis, PostgreSQL or MySQL)",
            Feature::Resize => "resize (drain the semaphore, then declare the new size)",
            Feature::FencedDelete => "deleting a fenced value (set an empty one)",
            Feature::FairRwLocks => "fair read and write locks (use fair_lock, or native keys)",
            Feature::KeptHolds => "keep_for (record the completed work in a fenced value)",
            Feature::ContentionEvents => {
                "cached values or keep_free (acquire the lock for each access)"
            }
            Feature::TransactionFencing => {
                "fenced transactions (use PostgreSQL, or compare fencing tokens in your own database)"
            }
        };
        BackendError::permanent(format!(
            "the {} backend does not support {explanation}",
            self.name
        ))
    }
}
