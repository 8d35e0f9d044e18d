//! Messages to the clients that hold or wait for a lock, sent as labelled tickets in its queue.
//!
//! Every backend can queue a ticket and list the queue, so a signal needs no support from the
//! server. A signal is released as soon as it is granted.
//!
//! `inspect`, `ls` and the dashboard leave signals out, but queue positions count them. A client
//! that does not know them takes them for ordinary waiters. All versions must agree on these
//! labels:
//!
//! | Label | Sender | Meaning |
//! |---|---|---|
//! | `lockwright:loading` | A load that a writer waits for, repeatedly with a new ticket, until it counts as slow | It is making progress |
//! | `lockwright:probe:<hash>` | A lookup that is blocked within a lock, and each blocked holder that finds the label among its waiters | A lookup waits for the lock whose name has this FNV-1a hash, in 16 hexadecimal digits |
//!
//! The sender of a probe replaces its ticket every second.

use std::sync::Arc;

use futures_util::future::select_all;
use tokio::time::{Instant, sleep, sleep_until, timeout_at};

use super::timing::{POLL_INTERVAL, default_lease};
use crate::engine::lease::owned::OwnedTicket;
use crate::engine::session::Session;
use crate::engine::session::ticket::Ticket;
use crate::protocol::signal::HEARTBEAT;
use crate::protocol::{Feature, Kind, TicketInfo, TicketTags};
use crate::runtime::join_all;

pub struct Signal {
    pub lock: Arc<str>,
    /// The kind that the sender waits for. On ZooKeeper, 0.1.13 sees only the signals of its own kind.
    pub kind: Kind,
    /// One of those in [`protocol::signal`](crate::protocol::signal).
    pub label: Arc<str>,
}

/// The signals that one sender has in the queues. Dropping this withdraws them.
pub struct Signals<'a> {
    session: &'a Arc<Session>,
    queued: Vec<OwnedTicket>,
}

impl<'a> Signals<'a> {
    pub fn new(session: &'a Arc<Session>) -> Self {
        Self {
            session,
            queued: Vec::new(),
        }
    }

    /// Queues `signals`, and only then withdraws the earlier ones, so that no listing misses both.
    pub async fn replace(&mut self, signals: Vec<Signal>) {
        let session = self.session;
        // A signal of a process that dies may become a hold, which no writer can revoke.
        let lease = match session.capabilities().supports(Feature::PerLockLeases) {
            true => default_lease(session.config.lease),
            false => session.config.lease,
        };
        let enqueue = |Signal { lock, kind, label }| {
            let kind = match kind {
                Kind::Read | Kind::Write => Kind::Read,
                _ => Kind::Exclusive,
            };
            let tags = TicketTags {
                label: Some(label),
                ..TicketTags::default()
            };
            let ticket = session.register(lock, kind, 1, None, lease, &tags);
            OwnedTicket::new(session.clone(), ticket).enqueue()
        };
        let queued = join_all(signals.into_iter().map(enqueue)).await;
        self.queued = queued.into_iter().flatten().collect();
    }

    /// Leaves the signals in their queues until `end`.
    pub async fn keep_until(&mut self, end: Instant) {
        while !self.queued.is_empty() {
            let granted = select_all(self.queued.iter().map(|it| Box::pin(it.ticket.woken())));
            let Ok(index) = timeout_at(end, granted).await.map(|((), index, _)| index) else {
                return;
            };
            self.queued.swap_remove(index);
        }
        sleep_until(end).await;
    }
}

/// Tells the writers that wait for `hold` that its load is alive, until the future is dropped or no longer polled.
///
/// One heartbeat would not do, because the process can die after it.
pub async fn send_heartbeats(session: &Arc<Session>, hold: &Ticket) {
    hold.wanted().await;
    // Most loads end before a writer would miss their heartbeat.
    sleep(POLL_INTERVAL / 4).await;
    let (mut signals, label) = (Signals::new(session), Arc::<str>::from(HEARTBEAT));
    loop {
        let next = Instant::now() + POLL_INTERVAL;
        let heartbeat = Signal {
            lock: hold.request.lock.clone(),
            kind: Kind::Read,
            label: label.clone(),
        };
        signals.replace(vec![heartbeat]).await;
        signals.keep_until(next).await;
    }
}

pub(super) fn is_heartbeat(ticket: &TicketInfo) -> bool {
    ticket.label.as_deref() == Some(HEARTBEAT)
}
