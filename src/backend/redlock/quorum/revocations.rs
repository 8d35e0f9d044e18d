//! The votes that one member has revoked, and that a renewal has then tried to restore.
//!
//! A forced release reaches the members one by one, and a renewal in between mistakes the missing vote
//! for lost data. Such a vote still counts as lost for one handoff lease. Otherwise the holder could
//! restore each vote while it has the others, as it still can if the release takes longer than that.
//!
//! The reply that leads to the restoration can overtake the member's message, so both are recorded, in
//! either order. A message alone may be about a vote that expired while its ticket was waiting.

use std::collections::HashMap;
use std::sync::{Arc, Mutex};

use tokio::time::Instant;

use crate::protocol::{HANDOFF_LEASE, Request};
use crate::sync::MutexExt;

#[derive(Default)]
pub struct Revocations {
    reported: RecentTickets,
    restored: RecentTickets,
}

#[derive(Default)]
struct RecentTickets(Mutex<HashMap<Arc<str>, Instant>>);

impl Revocations {
    pub fn on_reported(&self, ticket: &Arc<str>) {
        self.reported.insert(ticket);
    }

    pub fn on_restoring(&self, ticket: &Arc<str>) {
        self.restored.insert(ticket);
    }

    /// The ticket has a new vote, so an earlier restoration was of one that it lost while it waited.
    pub fn on_granted(&self, ticket: &str) {
        self.restored.0.lock_unpoisoned().remove(ticket);
    }

    /// Returns whether both have happened within the last handoff lease.
    pub fn was_revoked_and_restored(&self, request: &Request) -> bool {
        self.reported.contains(request) && self.restored.contains(request)
    }
}

impl RecentTickets {
    fn insert(&self, ticket: &Arc<str>) {
        let mut tickets = self.0.lock_unpoisoned();
        if tickets.len() == tickets.capacity() {
            tickets.retain(|_, added_at| added_at.elapsed() < HANDOFF_LEASE);
        }
        tickets.insert(ticket.clone(), Instant::now());
    }

    fn contains(&self, request: &Request) -> bool {
        let added_at = self.0.lock_unpoisoned().get(&request.ticket).copied();
        added_at.is_some_and(|it| it.elapsed() < request.handoff_lease())
    }
}
