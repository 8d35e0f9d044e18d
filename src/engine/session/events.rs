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

/// Which connection the next [`Event::Reconnected`] reports. Several servers have only one `First`.
#[derive(PartialEq)]
enum Connection {
    First,
    Later,
}

pub fn spawn(session: &Arc<Session>, mut events: UnboundedReceiver<Event>) {
    let weak = Arc::downgrade(session);
    session.tasks.spawn(async move {
        let mut next = Connection::First;
        while let Some(event) = events.recv().await
            && let Some(session) = weak.upgrade()
        {
            // A closing client has given up its tickets, and would mistake them for orphans.
            if session.ensure_open().is_ok() {
                handle_event(session, event, &mut next);
            }
        }
    });
}

fn handle_event(session: Arc<Session>, event: Event, next: &mut Connection) {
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
            *next = Connection::Later;
            telemetry::disconnected();
            session.link.on_disconnected();
            session.registry.for_each(Ticket::on_disconnected);
        }
        Event::Unreachable => session.link.on_disconnected(),
        Event::PrimaryChanged(lost) => session.waiting.observer.on_primary_changed(&session, lost),
        Event::DataLost(loss) => {
            // A connection that has yet to be used is no outage.
            if loss.kind != LossKind::BeforeFirstUse {
                *next = Connection::Later;
                session.link.on_disconnected();
            }
            recovery::start(&session, loss);
        }
        Event::Unconfirmed => {
            recovery::fall_back(&*session.backend, session.registry.filter(|_| true))
        }
        // On several threads, the first requests can overtake this event. Their replies stay valid.
        Event::Reconnected if *next == Connection::First => {
            *next = Connection::Later;
            session.link.on_reconnected();
            session.waiting.wake_all();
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

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use tokio::sync::mpsc::unbounded_channel;

    use super::*;
    use crate::engine::{MIN_WINDOW, SessionConfig};
    use crate::protocol::{
        Backend, BackendHandle, Capabilities, DataLoss, Kind, LockInfo, Reply, Result,
    };

    const LEASE: Duration = Duration::from_secs(30);

    struct Silent;

    #[async_trait::async_trait]
    impl Backend for Silent {
        fn capabilities(&self) -> Capabilities {
            Capabilities::new("test", &[])
        }

        async fn call(&self, _: Operation, _: &Request) -> Result<Reply> {
            std::future::pending().await
        }

        async fn inspect(&self, _: &str) -> Result<Vec<LockInfo>> {
            Ok(Vec::new())
        }
    }

    /// Returns whether a `Reconnected` after these events casts doubt on a request that it finds.
    async fn reconnect_doubts_a_request(earlier: Vec<Event>) -> bool {
        let (sender, events) = unbounded_channel();
        let config = SessionConfig {
            client_id: "client".into(),
            namespace: None,
            lease: LEASE,
            unavailable_after: LEASE,
            min_cache_window: MIN_WINDOW,
        };
        let backend = Arc::new(Silent);
        let session = Session::start(BackendHandle { backend, events }, config);
        let handled = || sleep(Duration::from_millis(1));
        earlier.into_iter().for_each(|event| sender.send(event).unwrap());
        handled().await;

        let ticket = session.register("a".into(), Kind::Read, 1, None, LEASE, &Default::default());
        let sent_at = ticket.now();
        handled().await;
        sender.send(Event::Reconnected).unwrap();
        handled().await;
        ticket.is_unconfirmed_since(sent_at)
    }

    fn loss(kind: LossKind) -> Event {
        Event::DataLost(DataLoss::new(kind).0)
    }

    #[tokio::test(start_paused = true)]
    async fn request_that_overtakes_the_first_connection_event_stays_valid() {
        assert!(!reconnect_doubts_a_request(vec![]).await);
        assert!(!reconnect_doubts_a_request(vec![loss(LossKind::BeforeFirstUse)]).await);
    }

    #[tokio::test(start_paused = true)]
    async fn any_later_connection_may_have_lost_a_request() {
        for earlier in [
            Event::Reconnected,
            Event::Disconnected,
            loss(LossKind::Flush),
            loss(LossKind::NewServer),
        ] {
            assert!(reconnect_doubts_a_request(vec![earlier]).await);
        }
    }
}
