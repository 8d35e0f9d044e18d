//! One server of a quorum: its events, and the releases that it has missed.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use futures_util::future::{FutureExt, join_all};
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender};
use tokio::time::sleep;

use crate::protocol::{
    Backend, BackendError, BackendHandle, CloseSignal, Event, Operation, Request,
};
use crate::runtime;
use crate::sync::MutexExt;

/// Bounds the memory used for a server that never comes back.
const MAX_BACKLOG: usize = 10_000;
const RELEASE_RETRY_DELAY: Duration = Duration::from_millis(100);
/// How long a forced release gets to reach the other members before it is reported. The engine
/// responds with a renewal, which would restore the vote while a majority still has the hold.
const REVOCATION_DELAY: Duration = Duration::from_millis(100);

pub struct Member {
    pub backend: Arc<dyn Backend>,
    backlog: Arc<Backlog>,
}

/// The releases to send when a member reconnects.
struct Backlog {
    /// Weak, so that background tasks do not keep the connection open.
    backend: Weak<dyn Backend>,
    releases: Mutex<VecDeque<MissedRelease>>,
    close_signal: CloseSignal,
}

struct MissedRelease {
    operation: Operation,
    request: Request,
}

impl Member {
    /// Starts forwarding the server's events to `quorum_events`.
    pub fn start(
        server: BackendHandle,
        quorum_events: UnboundedSender<Event>,
        close_signal: &CloseSignal,
    ) -> Self {
        let BackendHandle { backend, events } = server;
        let backlog = Arc::new(Backlog {
            backend: Arc::downgrade(&backend),
            releases: Mutex::default(),
            close_signal: close_signal.clone(),
        });
        backlog.spawn(forward_events(events, quorum_events, backlog.clone()));
        Self { backend, backlog }
    }

    /// Sends a request now and ignores its reply. If it were only spawned, it could arrive after a
    /// later release and acquire the lock again.
    pub fn send_detached(&self, operation: Operation, request: &Request) {
        let backend = self.backend.clone();
        let request = request.clone();
        let mut call = Box::pin(async move { backend.call(operation, &request).await });
        if (&mut call).now_or_never().is_none() {
            self.backlog.spawn(call);
        }
    }

    /// Retries a release in the background, across reconnects.
    pub fn release_eventually(&self, operation: Operation, request: Request) {
        let release = MissedRelease { operation, request };
        self.backlog.spawn(self.backlog.clone().deliver(release));
    }
}

impl Backlog {
    /// Starts a task that ends with the quorum at the latest.
    fn spawn(&self, task: impl Future + Send + 'static) {
        runtime::spawn(self.close_signal.until_closed(task));
    }

    /// Retries a release while the member is connected, and stores it otherwise.
    async fn deliver(self: Arc<Self>, release: MissedRelease) {
        while let Some(backend) = self.backend.upgrade()
            && backend.is_connected()
        {
            match backend.call(release.operation, &release.request).await {
                Err(BackendError::Transient(_)) => sleep(RELEASE_RETRY_DELAY).await,
                _ => return,
            }
        }
        let mut releases = self.releases.lock_unpoisoned();
        releases.push_back(release);
        if releases.len() > MAX_BACKLOG {
            releases.pop_front();
        }
    }

    fn flush(self: &Arc<Self>) {
        let releases = std::mem::take(&mut *self.releases.lock_unpoisoned());
        let deliveries = releases.into_iter().map(|release| self.clone().deliver(release));
        self.spawn(join_all(deliveries));
    }
}

async fn forward_events(
    mut member_events: UnboundedReceiver<Event>,
    quorum_events: UnboundedSender<Event>,
    backlog: Arc<Backlog>,
) {
    while let Some(event) = member_events.recv().await {
        let event = match event {
            // A handoff is only one vote. The waiter has to collect the others.
            Event::Granted { lock, ticket, .. } => Event::Recheck { lock, ticket },
            Event::Revoked { .. } => {
                let quorum_events = quorum_events.clone();
                backlog.spawn(async move {
                    sleep(REVOCATION_DELAY).await;
                    quorum_events.send(event)
                });
                continue;
            }
            Event::Reconnected => {
                backlog.flush();
                event
            }
            Event::Recheck { .. }
            | Event::Stalled { .. }
            | Event::Contended { .. }
            | Event::PrimaryChanged
            | Event::Disconnected => event,
        };
        let _ = quorum_events.send(event);
    }
}
