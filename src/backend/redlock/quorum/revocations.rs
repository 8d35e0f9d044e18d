//! Keeps a holder's renewals from undoing a forced release.
//!
//! A renewal restores a vote that a member lacks, because that member may have lost its data. A forced
//! release also removes votes, and reaches the members one by one. If the holder restored each vote
//! before the next was removed, it would keep its majority and survive the release.
//!
//! So a vote that was revoked and then restored counts as lost for one handoff lease. A release that
//! takes longer than a handoff lease to reach a majority can still be undone.
//!
//! Each member records two events for a ticket, which can occur in either order:
//!
//! * **Reported:** the member has sent a `gone` message. This alone proves no revocation, because the
//!   member also sends one if a vote expires while its ticket is still waiting for a majority.
//! * **Restored:** a renewal has found the vote missing, and has requested it again.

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

    /// Forgets the ticket's restoration, because an acquire has just won this member's vote. The ticket
    /// was therefore still waiting when its earlier vote went missing, and had no hold to revoke.
    pub fn on_granted(&self, ticket: &str) {
        self.restored.0.lock_unpoisoned().remove(ticket);
    }

    /// Returns whether the vote was both reported and restored within the last handoff lease.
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
