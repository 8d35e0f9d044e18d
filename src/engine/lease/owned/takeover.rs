//! Tells whether a waiter got its lock because the holder's lease expired.
//!
//! A grant does not say why the lock became free, so the head of the queue follows the holders' leases.
//! It lists them once it has waited for a while, and again with each recheck shortly before a lease is
//! due to end. A healthy holder has renewed by then, so it costs about one listing per lease. A grant
//! counts as a takeover if it follows the end of a lease that was not renewed between two listings.
//!
//! The listings run in the background and have no timer, and the result is only logged. A takeover
//! is missed in these cases:
//!
//! * The waiter reached the head too late for two listings, which take a few seconds.
//! * The holder's lease was only a few seconds, and much shorter than the waiter's.
//! * The client waits for over 64 names at once.
//! * The backend reports no leases, which is the case on ZooKeeper.
//!
//! In the Redisson format, several waiters can report the same takeover, unless the lock is fair.
//!
//! A busy pool of runners usually reports none.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::time::Instant;

use super::OwnedTicket;
use crate::engine::session::tasks::TaskOutput;
use crate::protocol::timing::{MAX_LEASE, RECHECK_INTERVAL};
use crate::protocol::{TicketId, TicketInfo};
use crate::sync::MutexExt;

/// A wait that is shorter than the lease divided by this lists nothing.
const FIRST_LISTING_DIVISOR: u32 = 32;

/// Rechecks are batched and listings are not, so a client that waits for more names sends none.
const MAX_AWAITED_NAMES: usize = 64;

/// The waiter's own lease sets the pace, up to this length, because the holder's is probably the same.
const MAX_ASSUMED_LEASE: Duration = Duration::from_secs(30);

/// What one waiter knows about the holders.
pub(super) struct HolderWatch(Arc<Mutex<State>>);

struct State {
    /// The last part of a lease. It spans two rechecks, and a healthy holder does not reach it.
    expiry_margin: Duration,
    next_listing: Instant,
    first_to_expire: Option<Lease>,
    /// The latest listing, which is cancelled when the wait ends.
    listing: Option<TaskOutput<()>>,
}

struct Lease {
    ticket: String,
    /// The bounds on its end, unless it is renewed.
    earliest_end: Instant,
    latest_end: Instant,
    /// Whether it has reached the margin without a renewal since the previous listing.
    is_expiring: bool,
}

impl OwnedTicket {
    /// Lists the holders if that is due. Called for each reply that leaves the ticket queued.
    pub(super) fn watch_holders(&mut self, position: u64, waiting_since: Instant) {
        let (lease, now) = (
            self.ticket.request.lease.min(MAX_ASSUMED_LEASE),
            Instant::now(),
        );
        if position > 0
            || now - waiting_since < lease / FIRST_LISTING_DIVISOR
            || self.session.waiting.awaited_names.get() > MAX_AWAITED_NAMES
        {
            return;
        }
        let HolderWatch(state) = self.holder_watch.get_or_insert_with(|| {
            HolderWatch(Arc::new(Mutex::new(State {
                expiry_margin: (lease / 4).min(2 * RECHECK_INTERVAL),
                next_listing: now,
                first_to_expire: None,
                listing: None,
            })))
        });
        if !state.lock_unpoisoned().start_listing(now, lease) {
            return;
        }
        let (reader, backend, ticket) = (
            Arc::downgrade(state),
            self.session.backend.clone(),
            self.ticket.clone(),
        );
        let listing = self.session.tasks.spawn_cancellable(async move {
            let listing = backend.holders(&ticket.request.lock).await;
            let Some(state) = reader.upgrade() else {
                return;
            };
            let mut state = state.lock_unpoisoned();
            match listing {
                Ok(holders) => state.update(Lease::first_to_expire(
                    &holders,
                    &ticket.request.ticket,
                    now,
                )),
                Err(_) => state.first_to_expire = None,
            }
        });
        state.lock_unpoisoned().listing = Some(listing);
    }

    /// Reports the grant that has just arrived, if it is a takeover.
    pub(super) fn report_takeover(&mut self) {
        if let Some(HolderWatch(state)) = self.holder_watch.take()
            && let Some(lease) = { state.lock_unpoisoned().first_to_expire.take() }
            && lease.is_expiring
            && lease.earliest_end <= Instant::now()
        {
            let holder = TicketId::parse(&lease.ticket).client;
            self.session.takeovers.record(&self.ticket.request.lock, holder.as_str());
        }
    }
}

impl State {
    /// Returns whether a listing is due, and if so postpones the next one by `interval`.
    fn start_listing(&mut self, now: Instant, interval: Duration) -> bool {
        let is_due = self.next_listing <= now;
        if is_due {
            self.next_listing = now + interval;
        }
        is_due
    }

    fn update(&mut self, listed: Option<Lease>) {
        // A listing omits a hold that has just expired.
        let Some(mut lease) = listed else {
            return;
        };
        let now = Instant::now();
        let until_expiry_margin = (lease.earliest_end - now).saturating_sub(self.expiry_margin);
        let was_not_renewed = self.first_to_expire.as_ref().is_some_and(|previous| {
            previous.ticket == lease.ticket && lease.earliest_end <= previous.latest_end
        });
        lease.is_expiring = was_not_renewed && until_expiry_margin.is_zero();
        self.next_listing = self.next_listing.min(now + until_expiry_margin);
        self.first_to_expire = Some(lease);
    }
}

impl Lease {
    /// Reads the reply to a listing that was requested at `sent_at` for the waiter `own_ticket`.
    fn first_to_expire(holders: &[TicketInfo], own_ticket: &str, sent_at: Instant) -> Option<Self> {
        let is_working = |holder: &&TicketInfo| {
            let id = TicketId::parse(&holder.ticket);
            holder.ticket != own_ticket && id.is_for_work() && !holder.is_signal()
        };
        let holders = holders.iter().filter(is_working);
        let (left, holder) = holders.filter_map(|it| Some((it.left?, it))).min_by_key(|it| it.0)?;
        // A corrupt lease could overflow an `Instant`.
        let left = left.min(MAX_LEASE);
        // etcd rounds down to seconds, and the others to milliseconds.
        let precision = Duration::from_millis(if left.subsec_nanos() == 0 { 1000 } else { 10 });
        Some(Self {
            ticket: holder.ticket.clone(),
            earliest_end: sent_at + left.saturating_sub(Duration::from_millis(10)),
            latest_end: Instant::now() + left + precision,
            is_expiring: false,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lease_beyond_the_range_of_an_instant_ends_after_the_longest_lease() {
        let holder = TicketInfo {
            // The longest that etcd can report.
            left: Some(Duration::from_secs(i64::MAX.unsigned_abs())),
            ..TicketInfo::new("web-1:1", "", 1, 1)
        };
        let now = Instant::now();
        let lease = Lease::first_to_expire(&[holder], "web-2:1", now).unwrap();
        assert!((lease.earliest_end..lease.latest_end).contains(&(now + MAX_LEASE)));
    }
}
