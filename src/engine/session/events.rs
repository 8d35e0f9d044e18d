//! The background task that dispatches backend events to tickets.

use std::sync::Arc;

use tokio::sync::mpsc::UnboundedReceiver;
use tokio::time::sleep;

use super::release::{deferred, yield_to_waiter};
use super::renewal::{renew, renew_entries};
use super::ticket::Ticket;
use super::{Session, recovery};
use crate::protocol::{Event, LossKind, Operation, Request};
use crate::telemetry;

pub fn spawn(session: &Arc<Session>, mut events: UnboundedReceiver<Event>) {
    let weak = Arc::downgrade(session);
    session.tasks.spawn(async move {
        while let Some(event) = events.recv().await
            && let Some(session) = weak.upgrade()
        {
            // A closing client has given up its tickets, and would mistake them for orphans.
            if session.ensure_open().is_ok() {
                handle_event(session, event);
            }
        }
    });
}

fn handle_event(session: Arc<Session>, event: Event) {
    match event {
        Event::Granted {
            lock,
            ticket,
            grant,
        } => deliver(&session, &lock, &ticket, |ticket| ticket.on_handoff(grant)),
        Event::Recheck { lock, ticket } => {
            deliver(&session, &lock, &ticket, |ticket| ticket.on_recheck())
        }
        Event::Stalled {
            lock,
            ticket,
            remaining,
        } => deliver(&session, &lock, &ticket, |ticket| {
            let ticket = ticket.clone();
            session.tasks.spawn(async move {
                sleep(remaining).await;
                ticket.on_recheck();
            });
        }),
        Event::Contended { lock, ticket } => deliver(&session, &lock, &ticket, |ticket| {
            ticket.on_contended();
            yield_to_waiter(&session, ticket);
            deferred::send_now(&session, &ticket.request.lock);
        }),
        Event::Revoked { ticket } => {
            if let Some(ticket) = session.registry.get(&ticket) {
                ticket.on_revoked();
                // The event may be stale and the ticket granted again, so let a renewal decide.
                session.tasks.spawn(renew(session.clone(), vec![ticket]));
            }
            // The backend also drops the queue entries of a client whose hold has expired.
            session.waiting.wake_all();
        }
        Event::Disconnected => {
            telemetry::disconnected();
            session.link.on_disconnected();
            session.registry.for_each(Ticket::on_disconnected);
        }
        Event::Unreachable => session.link.on_disconnected(),
        Event::PrimaryChanged(lost) => session.waiting.observer.on_primary_changed(&session, lost),
        Event::DataLost(loss) => {
            // A connection that has yet to be used is no outage.
            if loss.kind != LossKind::BeforeFirstUse {
                session.link.on_disconnected();
            }
            recovery::start(&session, loss);
        }
        Event::Unconfirmed => {
            recovery::fall_back(&*session.backend, session.registry.filter(|_| true))
        }
        Event::Reconnected => {
            session.failures.reconnected();
            session.link.on_reconnected();
            // This may be a new primary that knows none of our tickets.
            session.registry.for_each(Ticket::mark_unconfirmed);
            session.waiting.wake_all();
            // A cache's entry is confirmed by its next lookup, and released when a writer asks again.
            let in_use = session.registry.filter(|it| !it.is_idle_entry() && it.is_in_use());
            session.tasks.spawn(renew(session.clone(), in_use));
            if !session.capabilities().repeats_contention_events {
                renew_entries(&session, session.registry.filter(Ticket::is_idle_entry));
            }
        }
    }
}

/// Applies an event to its ticket, or revokes the ticket if it is an orphan.
///
/// An orphan is left by a request that arrived after its own release. The revocation needs no
/// retry, because the backend sends another event while the orphan blocks a waiter.
fn deliver(session: &Session, lock: &str, ticket_id: &str, apply: impl FnOnce(&Arc<Ticket>)) {
    if let Some(ticket) = session.registry.get(ticket_id) {
        apply(&ticket);
    } else if ticket_id.starts_with(&session.config.client_id) {
        let backend = session.backend.clone();
        let request = Request::for_ticket(lock, ticket_id);
        session
            .tasks
            .spawn(async move { backend.call(Operation::Revoke, &request).await });
    }
}
