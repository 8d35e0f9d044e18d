//! Finds the holds that remain on one member although their client no longer reaches it.
//!
//! Waiters queue at the first member that has the lock. Such a *leftover* would block them for a
//! lease, because its release cannot arrive, and its client does not hear that they wait. They pass
//! over that member instead, and queue at the next. Any majority excludes any other, so a wrong
//! guess can only change the order of the waiters. Removing the hold would not be as safe: the
//! request could arrive after its ticket has been granted again.
//!
//! | Each of the member's holds, in two successive listings | Who passes over it |
//! |---|---|
//! | A majority has released it, or has a later renewal | Every request |
//! | That, or it belongs to a cache, which releases when it hears of a waiter | The head of the queue, so that the order stays |
//!
//! A vote that is still being collected never counts, because it has not been renewed.

use std::collections::HashMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::time::Instant;

use super::member::Member;
use super::voting::Members;
use crate::protocol::{HANDOFF_LEASE, LockInfo, Reply, Request, TicketId, TicketInfo};
use crate::sync::MutexExt;

/// How long a member must reject a lock before the first listing, and the time between listings.
const LISTING_INTERVAL: Duration = Duration::from_secs(1);

/// The locks that one member has rejected since it last granted them to this client.
#[derive(Default)]
pub struct Leftovers(Mutex<HashMap<Arc<str>, Blockage>>);

struct Blockage {
    listed_at: Instant,
    /// The member's holders at that time, if they all looked like leftovers.
    suspects: Vec<String>,
    passage: Passage,
}

/// Who may pass over a member.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Passage {
    Nobody,
    Head,
    Everyone,
}

impl Leftovers {
    pub fn on_granted(&self, lock: &str) {
        self.0.lock_unpoisoned().remove(lock);
    }

    /// Returns `None` if the caller has to make a listing.
    fn passage(&self, lock: &Arc<str>) -> Option<Passage> {
        let mut locks = self.0.lock_unpoisoned();
        if locks.len() == locks.capacity() && !locks.contains_key(lock) {
            locks.retain(|_, blockage| blockage.listed_at.elapsed() < HANDOFF_LEASE);
        }
        let blockage = locks.entry(lock.clone()).or_insert_with(|| Blockage {
            listed_at: Instant::now(),
            suspects: Vec::new(),
            passage: Passage::Nobody,
        });
        if blockage.listed_at.elapsed() < LISTING_INTERVAL {
            return Some(blockage.passage);
        }
        blockage.listed_at = Instant::now();
        None
    }

    /// Records a listing of the member's `holds`, which taken alone would allow `passage`.
    fn update(&self, request: &Request, holds: &[TicketInfo], passage: Passage) -> Passage {
        let mut locks = self.0.lock_unpoisoned();
        let Some(blockage) = locks.get_mut(&request.lock) else {
            return Passage::Nobody;
        };
        let is_known = |hold: &TicketInfo| blockage.suspects.contains(&hold.ticket);
        // The request has the lease of a vote.
        let was_renewed = |hold| is_known(hold) || hold.left > Some(request.lease);
        let is_suspect = passage != Passage::Nobody && holds.iter().all(was_renewed);
        blockage.passage = match holds.iter().all(is_known) {
            true => passage,
            false => Passage::Nobody,
        };
        let suspects = holds.iter().filter(|_| is_suspect);
        blockage.suspects = suspects.map(|hold| hold.ticket.clone()).collect();
        blockage.passage
    }
}

/// Returns whether `request` may pass over `member`, which has just sent `rejection`.
pub async fn may_pass(
    members: &Members,
    member: &Member,
    request: &Request,
    rejection: Reply,
) -> bool {
    let required = match rejection {
        Reply::Queued { position: 0 } => Passage::Head,
        Reply::Queued { .. } | Reply::Busy => Passage::Everyone,
        _ => return false,
    };
    match member.leftovers.passage(&request.lock) {
        Some(passage) => passage >= required,
        None => list(members, member, request).await >= required,
    }
}

async fn list(members: &Members, member: &Member, request: &Request) -> Passage {
    let listings = members
        .gather(members.candidates(), |backend| {
            backend.inspect_named(&request.lock)
        })
        .await
        .replies;
    let judge = |hold: &TicketInfo| {
        let ticket = TicketId::parse(&hold.ticket);
        let ahead = listings.iter().filter(|listing| is_ahead(holders(&listing.reply), hold));
        // A kept hold blocks others even on one member.
        if ahead.count() >= members.majority() && !ticket.is_kept() {
            Passage::Everyone
        } else if ticket.is_for_cache() {
            Passage::Head
        } else {
            Passage::Nobody
        }
    };
    let own = listings.iter().find(|listing| std::ptr::eq(listing.member, member));
    let holds = own.map_or(&[][..], |listing| holders(&listing.reply));
    let passage = holds.iter().map(judge).min().unwrap_or(Passage::Nobody);
    member.leftovers.update(request, holds, passage)
}

fn holders(listing: &[LockInfo]) -> &[TicketInfo] {
    listing.first().map_or(&[], |lock| &lock.holders)
}

/// Returns whether a member with `holders` has seen a release or renewal that `hold` has missed.
fn is_ahead(holders: &[TicketInfo], hold: &TicketInfo) -> bool {
    let same = holders.iter().find(|other| other.ticket == hold.ticket);
    same.is_none_or(|same| same.left > hold.left.map(|left| left + LISTING_INTERVAL))
}
