//! The options of a lock that the engine acts on. The methods in `locks/modifiers.rs` set them.

use std::sync::Arc;
use std::time::Duration;

use crate::engine::lease::owned::PositionCallback;
use crate::protocol::{Kind, TicketTags};

/// How the caller wants to hold a lock. Each rule names every field, so that the compiler asks about a
/// new one.
#[derive(Clone)]
pub struct LockOptions {
    pub kind: Kind,
    /// The number of semaphore permits.
    pub weight: u32,
    /// Overrides the client's lease.
    pub lease: Option<Duration>,
    /// Rules out sharing the ticket with other tasks, even of the same owner.
    pub is_dedicated: bool,
    pub max_hold: Option<Duration>,
    pub on_wait: Option<Arc<PositionCallback>>,
    pub tags: TicketTags,
}

impl LockOptions {
    pub fn new(kind: Kind) -> Self {
        Self {
            kind,
            weight: 1,
            lease: None,
            is_dedicated: false,
            max_hold: None,
            on_wait: None,
            tags: TicketTags {
                is_fair: kind == Kind::Fair,
                ..TicketTags::default()
            },
        }
    }
}
