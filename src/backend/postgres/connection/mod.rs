//! A connection that is replaced whenever the server disconnects or stops responding.
//!
//! A PostgreSQL session is a process, and one that is blocked does not exit when its client
//! disconnects. Reconnecting blindly during a stall would therefore use up `max_connections`. Two
//! rules prevent that:
//!
//! * A new session carries no requests while the server is still executing one of this client's
//!   earlier statements ([`connector`]).
//! * A stalled handshake counts against a limit until the server closes it ([`stalled`]). So does
//!   any abandoned session if `track_activities` is off, which hides its statements.
//!
//! Start at [`Supervisor::run`], which gets a [`session`] from the [`connector`] and passes it to a
//! [`dispatcher`].
//!
//! Behind a transaction pooler, only one statement is in flight. Up to 48 acquires, releases and
//! renewals share it. Any other request, such as a fenced write or the record of a scheduled job,
//! needs its own, and delays the requests behind it.

mod backlog;
mod batch;
mod connector;
mod dispatcher;
mod recovery;
mod session;
mod socket;
mod stalled;

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::mpsc::unbounded_channel;
use tokio::sync::{Notify, oneshot, watch};
use tokio::time::{Instant, timeout};

pub use self::batch::{Command, LockCall};
use self::batch::{QueryKind, QueuedCall};
use self::connector::Connector;
use self::dispatcher::{Dispatcher, SessionHandle};
pub use self::session::SessionInfo;
use super::config::Config;
use super::events::EventSink;
use crate::backend::history::ConnectionHistory;
use crate::protocol::{BackendError, CloseSignal, Event, Result};

/// How long a request waits for a reconnect before it fails and the engine decides about a retry.
const RECONNECT_WAIT: Duration = Duration::from_secs(1);

/// The current session, or the reason why there is none.
type State = Result<Arc<SessionHandle>>;

pub struct Connection {
    /// The hosts, for error messages.
    address: String,
    state: watch::Receiver<State>,
    close_signal: CloseSignal,
}

impl Connection {
    /// Starts connecting in the background.
    pub fn open(
        config: Config,
        address: String,
        events: EventSink,
        close_signal: &CloseSignal,
    ) -> Self {
        let (sender, state) = watch::channel(Err(BackendError::transient("not connected yet")));
        let supervisor = Supervisor {
            connector: Connector::new(config, events),
            state: sender,
            address: address.clone(),
            history: ConnectionHistory::default(),
        };
        tokio::spawn(close_signal.until_closed(supervisor.run()));
        Self {
            address,
            state,
            close_signal: close_signal.clone(),
        }
    }

    /// Runs a statement with text parameters at most once, and returns its first column.
    pub async fn write(&self, sql: &'static str, params: &[&str]) -> Result<Vec<String>> {
        self.query(QueryKind::Write, sql, params).await
    }

    /// Like [`Connection::write`], for a `SELECT`.
    pub async fn read(&self, sql: &'static str, params: &[&str]) -> Result<Vec<String>> {
        self.query(QueryKind::Read, sql, params).await
    }

    /// Like [`Connection::read`], for a listing of locks, which later requests may overtake.
    pub async fn list(&self, sql: &'static str, params: &[&str]) -> Result<Vec<String>> {
        self.query(QueryKind::Listing, sql, params).await
    }

    async fn query(
        &self,
        kind: QueryKind,
        sql: &'static str,
        params: &[&str],
    ) -> Result<Vec<String>> {
        let params = params.iter().map(|&param| param.to_owned()).collect();
        self.execute(Command::Query { kind, sql, params }).await
    }

    /// Adds a command to the [`backlog`], and waits for its reply.
    pub async fn execute(&self, command: Command) -> Result<Vec<String>> {
        let (reply, receiver) = oneshot::channel();
        // If the session has just ended, this drops the job, which the receiver reports.
        let _ = self.wait_until_connected().await?.jobs.send(QueuedCall::new(command, reply));
        let result = receiver.await.unwrap_or_else(|_| {
            let reason = self.state.borrow().clone().err();
            Err(reason.unwrap_or_else(|| BackendError::transient("connection lost")))
        });
        result.map_err(|error| error.at(&self.address))
    }

    /// Triggers a health check.
    pub fn check_health(&self) {
        if let Ok(session) = &*self.state.borrow() {
            session.health_check_requested.notify_one();
        }
    }

    /// Describes the current session, if there is one.
    pub fn info(&self) -> Option<SessionInfo> {
        self.state.borrow().as_ref().ok().map(|session| session.info)
    }

    /// Returns whether there is a session, and it receives no notifications.
    pub fn is_shared(&self) -> bool {
        self.info().is_some_and(|info| info.is_shared)
    }

    /// Like [`Connection::info`], but waits briefly during a reconnect.
    pub async fn wait_for_info(&self) -> Result<SessionInfo> {
        Ok(self.wait_until_connected().await?.info)
    }

    async fn wait_until_connected(&self) -> State {
        self.close_signal.ensure_open()?;
        if self.info().is_none() {
            let is_settled = |state: &State| !matches!(state, Err(BackendError::Transient(_)));
            let _ = timeout(RECONNECT_WAIT, self.state.clone().wait_for(is_settled)).await;
        }
        self.state.borrow().clone().map_err(|error| error.at(&self.address))
    }
}

struct Supervisor {
    connector: Connector,
    state: watch::Sender<State>,
    address: String,
    history: ConnectionHistory,
}

impl Supervisor {
    async fn run(self) {
        let policy = self.connector.config.policy.clone();
        let events = self.connector.events.clone();
        let mut backoff = policy.backoff();
        loop {
            let (mut session, info) = self.connector.connect(|error| self.report(error)).await;
            let connected_at = Instant::now();
            let (jobs, queue) = unbounded_channel();
            let handle = Arc::new(SessionHandle {
                info,
                jobs,
                health_check_requested: Notify::new(),
            });
            let _ = self.state.send_replace(Ok(handle.clone()));
            events.send(Event::Reconnected);
            self.history.record_connection(&self.address);

            let mut dispatcher = Dispatcher::new(
                &session.executor,
                &session.recovery,
                &handle,
                queue,
                &events,
            );
            // Report the error before the jobs are dropped, so that their callers can read it.
            self.report(tokio::select! {
                biased;
                error = &mut session.io => error,
                error = dispatcher.run(&policy) => error,
            });
            events.send(Event::Disconnected);
            drop(dispatcher);
            drop(session);

            backoff.record_session(connected_at.elapsed());
            backoff.wait().await;
        }
    }

    fn report(&self, error: BackendError) {
        self.history.record_failure(&error.clone().at(&self.address));
        let error = self.history.error_for_callers(error);
        let _ = self.state.send_replace(Err(error));
    }
}
