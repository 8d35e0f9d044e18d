//! The background task that renews leases, enforces deadlines, and releases holds that have run out.

use std::sync::{Arc, Weak};
use std::time::Duration;

use tokio::sync::mpsc::UnboundedReceiver;
use tokio::sync::watch;
use tokio::time::{Instant, sleep_until};

use crate::engine::session::Session;
use crate::engine::session::release::release;
use crate::engine::session::renewal::{EarlyRenewal, renew};
use crate::engine::session::shutdown::exit::on_runtime_gone;
use crate::engine::session::ticket::Ticket;
use crate::protocol::timing::{EARLY_RENEWAL_DELAY, WATCHDOG_INTERVAL};

/// How often per lease, at least, a pass includes the holds that have a parent.
const DEPENDENT_PASSES_PER_LEASE: u32 = 6;

pub fn spawn(session: &Arc<Session>, early_renewals: UnboundedReceiver<EarlyRenewal>) {
    let watchdog = Watchdog {
        session: Arc::downgrade(session),
        shortest_lease: session.renewals.watch_shortest_lease(),
    };
    session.tasks.spawn(watchdog.run());
    session.tasks.spawn(renew_short_leases(Arc::downgrade(session), early_renewals));
}

/// Extends handoff leases to full ones, without waiting for the next pass.
async fn renew_short_leases(
    session: Weak<Session>,
    mut early_renewals: UnboundedReceiver<EarlyRenewal>,
) {
    let mut next = early_renewals.recv().await;
    while let Some(EarlyRenewal { ticket, due }) = next.take() {
        if ticket.strong_count() > 0 {
            sleep_until(due).await;
            // Locks that were handed off together are renewed together.
            let (horizon, mut tickets) = (Instant::now() + EARLY_RENEWAL_DELAY / 4, vec![ticket]);
            next = early_renewals.try_recv().ok();
            while let Some(renewal) = next.take_if(|renewal| renewal.due <= horizon) {
                tickets.push(renewal.ticket);
                next = early_renewals.try_recv().ok();
            }
            let held: Vec<_> =
                tickets.iter().filter_map(Weak::upgrade).filter(|it| it.is_held()).collect();
            if let Some(session) = session.upgrade().filter(|_| !held.is_empty()) {
                session.tasks.spawn(renew(session.clone(), held));
            }
        }
        if next.is_none() {
            next = early_renewals.recv().await;
        }
    }
}

struct Watchdog {
    session: Weak<Session>,
    shortest_lease: watch::Receiver<Duration>,
}

impl Watchdog {
    async fn run(mut self) {
        let mut dependents_checked_at = Instant::now();
        loop {
            let (lease, now) = (*self.shortest_lease.borrow_and_update(), Instant::now());
            let period = WATCHDOG_INTERVAL.min(lease / 4);
            let next_pass = now + period;
            let Some(session) = self.session.upgrade() else {
                return;
            };
            session.standby.expect_watchdog_within(period);
            session.flush_failures();
            let deadlines = session.renewals.deadlines().clone();
            deadlines.enforce();
            // Dependent holds can be many, and only have to follow each renewal of their parent.
            let includes_dependents =
                next_pass - dependents_checked_at > lease / DEPENDENT_PASSES_PER_LEASE;
            if includes_dependents {
                dependents_checked_at = now;
            }
            let mut due = session.registry.filter(|ticket| {
                (includes_dependents || !ticket.has_parent()) && {
                    ticket.follow_parent();
                    ticket.is_overdue() || ticket.needs_renewal(period)
                }
            });
            // The guard of an overdue hold may live on, but must not block other clients.
            for ticket in due.iter().filter(|ticket| ticket.is_overdue()) {
                release(&session, ticket);
            }
            // Detect a dead server early: its replacement may grant our locks to other clients.
            if session.registry.any(Ticket::is_in_use) {
                session.backend.probe();
            }
            // Not awaited: an unresponsive shard must not delay the renewals on other shards.
            due.retain(|ticket| ticket.needs_renewal(period) && ticket.begin_renewal());
            if !due.is_empty() {
                session.tasks.spawn(renew(session.clone(), due));
            }
            drop(session);
            tokio::select! {
                biased;
                _ = self.shortest_lease.changed() => {}
                () = deadlines.enforce_until(next_pass) => {}
            }
        }
    }
}

impl Drop for Watchdog {
    /// The task is dropped before its session only when that is closed, or the runtime shuts down.
    fn drop(&mut self) {
        if let Some(session) = self.session.upgrade() {
            on_runtime_gone(&session);
        }
    }
}
