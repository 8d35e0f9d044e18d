//! One server of a quorum: its events, and the releases that it has missed.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::FutureExt;
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender};
use tokio::time::sleep;

use super::backlog::Backlog;
use super::leftovers::Leftovers;
use super::revocations::Revocations;
use crate::protocol::{Backend, BackendHandle, CloseSignal, Event, Operation, Request};
use crate::runtime;

/// How long a forced release gets to reach the other members before it is reported. The engine
/// responds with a renewal, which would restore the vote. Until the holder released it again, the
/// `try_lock` of another client would fail.
const REVOCATION_DELAY: Duration = Duration::from_millis(100);

pub struct Member {
    pub backend: Arc<dyn Backend>,
    pub leftovers: Leftovers,
    pub revocations: Arc<Revocations>,
    backlog: Arc<Backlog>,
    close_signal: CloseSignal,
}

impl Member {
    /// Starts forwarding the server's events to `quorum_events`.
    pub fn start(
        server: BackendHandle,
        quorum_events: UnboundedSender<Event>,
        close_signal: &CloseSignal,
    ) -> Self {
        let BackendHandle { backend, events } = server;
        let backlog = Arc::new(Backlog::default());
        spawn(
            close_signal,
            backlog.clone().deliver(Arc::downgrade(&backend)),
        );
        let revocations = Arc::new(Revocations::default());
        let forward = forward_events(
            events,
            quorum_events,
            backlog.clone(),
            revocations.clone(),
            close_signal.clone(),
        );
        spawn(close_signal, forward);
        Self {
            backend,
            leftovers: Leftovers::default(),
            revocations,
            backlog,
            close_signal: close_signal.clone(),
        }
    }

    /// Sends a request now and ignores its reply. If it were only spawned, it could arrive after a
    /// later release and acquire the lock again.
    pub fn send_detached(&self, operation: Operation, request: &Request) {
        let backend = self.backend.clone();
        let request = request.clone();
        let mut call = Box::pin(async move { backend.call(operation, &request).await });
        if (&mut call).now_or_never().is_none() {
            spawn(&self.close_signal, call);
        }
    }

    /// Retries a release in the background, across reconnects.
    pub fn release_eventually(&self, operation: Operation, request: Request) {
        self.backlog.add(operation, request);
    }
}

/// Starts a task that ends with the quorum at the latest.
fn spawn(close_signal: &CloseSignal, task: impl Future + Send + 'static) {
    runtime::spawn(close_signal.until_closed(task));
}

async fn forward_events(
    mut member_events: UnboundedReceiver<Event>,
    quorum_events: UnboundedSender<Event>,
    backlog: Arc<Backlog>,
    revocations: Arc<Revocations>,
    close_signal: CloseSignal,
) {
    while let Some(event) = member_events.recv().await {
        let event = match event {
            // A handoff is only one vote. The waiter has to collect the others.
            Event::Granted { lock, ticket, .. } => Event::Recheck { lock, ticket },
            Event::Revoked { ref ticket } => {
                revocations.on_reported(ticket);
                let quorum_events = quorum_events.clone();
                spawn(&close_signal, async move {
                    sleep(REVOCATION_DELAY).await;
                    quorum_events.send(event)
                });
                continue;
            }
            Event::Reconnected => {
                backlog.on_reconnected();
                event
            }
            Event::Recheck { .. }
            | Event::Stalled { .. }
            | Event::Contended { .. }
            | Event::PrimaryChanged(_)
            | Event::DataLost(_)
            | Event::Unconfirmed
            | Event::Unreachable
            | Event::Disconnected => event,
        };
        let _ = quorum_events.send(event);
    }
}
