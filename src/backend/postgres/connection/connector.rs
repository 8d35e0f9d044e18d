//! Finds the primary among the URL's hosts, and prepares a session on it.

use std::sync::Mutex;
use std::time::Duration;

use futures_util::future::select_all;
use futures_util::stream::FuturesUnordered;
use futures_util::{StreamExt, TryFutureExt};
use tokio::time::{Instant, sleep, timeout};
use tokio_postgres::config::SslMode;

use super::session::{Session, SessionInfo};
use super::socket::Socket;
use super::stalled::StalledSockets;
use crate::backend::net::{self, Peer};
use crate::backend::postgres::config::Config;
use crate::backend::postgres::encryption::Mode;
use crate::backend::postgres::error::{classify, most_specific};
use crate::backend::postgres::events::EventSink;
use crate::backend::postgres::executor::Executor;
use crate::backend::postgres::routing::on_primary;
use crate::backend::postgres::{keys, schema};
use crate::protocol::{BackendError, Result};
use crate::sync::MutexExt;
use crate::url::Address;

/// The head start of each host or address over the next one.
const STAGGER: Duration = Duration::from_millis(100);

/// What a new session needs to know about its server.
struct ServerStatus {
    is_read_only: bool,
    /// `None` if the server sees a Unix socket.
    client_port: Option<i32>,
    process_id: i32,
    installed_version: i32,
    /// The wait event of this client's statement in an earlier session, if one is still running.
    blocked_on: Option<String>,
    tracks_activities: bool,
}

pub struct Connector {
    pub config: Config,
    pub events: EventSink,
    stalled: StalledSockets,
}

impl Connector {
    pub fn new(config: Config, events: EventSink) -> Self {
        Self {
            config,
            events,
            stalled: StalledSockets::default(),
        }
    }

    /// Retries each host independently until one is ready, so that a hung host delays no other.
    /// Errors are reported once every host has failed.
    pub async fn connect(&self, report: impl Fn(BackendError) + Sync) -> (Session, SessionInfo) {
        let errors = Mutex::new(vec![None; self.config.hosts.len()]);
        let record = &|index: usize, error| {
            let mut errors = errors.lock_unpoisoned();
            errors[index] = Some(error);
            if errors.iter().all(Option::is_some) {
                report(most_specific(errors.iter().flatten().cloned()));
            }
        };
        let attempts = self.config.hosts.iter().enumerate().map(|(index, host)| {
            Box::pin(async move {
                stagger(index).await;
                let attempt = || self.try_host(host).map_err(move |error| record(index, error));
                self.config.policy.backoff().retry(attempt).await
            })
        });
        select_all(attempts).await.0
    }

    /// Races whole handshakes, because a name can resolve to both the primary and its standbys.
    async fn try_host(&self, host: &Address) -> Result<(Session, SessionInfo)> {
        let lookup = async {
            match host {
                Address::Tcp(host) => net::resolve_all(host)
                    .await
                    .map(|addresses| addresses.into_iter().map(Peer::Tcp).collect())
                    .map_err(|error| BackendError::transient(error.to_string())),
                Address::Unix(path) => Ok(vec![Peer::Unix(path.clone())]),
            }
        };
        let addresses = within(self.config.connect_timeout(), lookup).await?;
        let mut attempts = FuturesUnordered::new();
        for (index, address) in addresses.into_iter().enumerate() {
            attempts.push(async move {
                stagger(index).await;
                self.try_address(host.host_name(), &address).await
            });
        }
        let mut errors = Vec::new();
        while let Some(result) = attempts.next().await {
            match result {
                Ok(ready) => return Ok(ready),
                Err(error) => errors.push(error),
            }
        }
        Err(most_specific(errors))
    }

    /// Sends one statement at a time, because there may be a pooler.
    async fn try_address(&self, host: &str, address: &Peer) -> Result<(Session, SessionInfo)> {
        let mut session = within(
            self.config.connect_timeout(),
            self.authenticate(host, address),
        )
        .await?;
        let Session {
            executor,
            io,
            socket,
            ..
        } = &mut session;
        let prepare = async {
            let status = self.wait_until_usable(executor).await?;
            self.step(schema::prepare(executor, status.installed_version)).await?;
            let is_same_process = executor.announced_process_id().await == Some(status.process_id);
            let is_shared = !is_same_process && !self.config.has_own_session;
            // In a shared session, `LISTEN` would outlast this client and notify other applications.
            if !is_shared {
                let listen = format!("LISTEN \"{}\"", keys::channel(&self.config.client_id));
                self.step(async { executor.script(&listen).await.map_err(classify) }).await?;
            }
            // Without `track_activities`, the next session cannot see whether this one is blocked.
            // The socket then stays unmarked, and counts like that of a stalled handshake.
            if status.tracks_activities {
                socket.mark_established();
            }
            Ok::<_, BackendError>(SessionInfo {
                is_direct: is_same_process
                    && status.client_port == socket.local_port.map(i32::from),
                is_shared,
                is_pipelined: self.config.pipeline.unwrap_or(!is_shared),
                is_unix_socket: matches!(address, Peer::Unix(_)),
                is_encrypted: socket.is_encrypted(),
                verifies_server: self.config.encryption.verifies_server(),
            })
        };
        let info = tokio::select! {
            error = io => return Err(error),
            info = prepare => info?,
        };
        Ok((session, info))
    }

    /// Starts a session. Like libpq, `allow` and `prefer` try the other transport if the first fails.
    async fn authenticate(&self, host: &str, address: &Peer) -> Result<Session> {
        let mode = match address {
            Peer::Tcp(_) => self.config.encryption.mode,
            // The server offers no TLS there, and libpq ignores `sslmode` too.
            Peer::Unix(_) => Mode::Disable,
        };
        let start = |socket, ssl_mode| {
            Session::start(socket, host, ssl_mode, &self.config, self.events.clone())
        };
        let socket = Socket::connect(address, &self.stalled).await?;
        let first_socket = socket.state();
        let ssl_mode = match mode {
            Mode::Disable | Mode::Allow => SslMode::Disable,
            Mode::Prefer => SslMode::Prefer,
            Mode::Require | Mode::VerifyCa | Mode::VerifyFull => SslMode::Require,
        };
        let first = match start(socket, ssl_mode).await {
            Ok(session) => return Ok(session),
            Err(error) => error,
        };
        let fallback = match mode {
            Mode::Allow => SslMode::Prefer,
            Mode::Prefer if first_socket.is_encrypted() && first.may_be_caused_by_tls => {
                SslMode::Disable
            }
            _ => return Err(first.error),
        };
        let socket = Socket::connect(address, &self.stalled).await?;
        start(socket, fallback)
            .await
            .map_err(|second| match (first.error, second.error) {
                (BackendError::Permanent(first), BackendError::Permanent(second))
                    if first != second =>
                {
                    BackendError::permanent(format!("{first}; second attempt: {second}"))
                }
                (BackendError::Permanent(_), error) | (error, _) => error,
            })
    }

    /// Waits until the server has finished this client's earlier statements. It gives up after a
    /// while, because the address may lead to a new primary by then.
    ///
    /// The blocked statement is not cancelled: if it is waiting for a synchronous standby, that
    /// would publish a grant that has not been replicated.
    async fn wait_until_usable(&self, executor: &Executor) -> Result<ServerStatus> {
        let started = Instant::now();
        let mut backoff = self.config.policy.backoff();
        loop {
            let sent_at = Instant::now();
            let status = self.step(read_status(executor)).await?;
            if status.is_read_only {
                return Err(BackendError::transient(
                    "the server is read-only, and locks need the primary",
                ));
            }
            let Some(event) = &status.blocked_on else {
                self.config.policy.observe_round_trip(sent_at.elapsed());
                return Ok(status);
            };
            if started.elapsed() > self.config.policy.response_timeout() {
                return Err(BackendError::transient(format!(
                    "an earlier request is still running on the server, with wait event {event}"
                )));
            }
            backoff.wait().await;
        }
    }

    /// Limits one statement of the handshake. Each may have to wait in a pooler's queue.
    async fn step<T>(&self, statement: impl Future<Output = Result<T>>) -> Result<T> {
        let config = &self.config;
        within(
            config.policy.max_response_timeout().max(config.connect_timeout()),
            statement,
        )
        .await
    }
}

/// Statements are found by their tag, because a process ID means nothing behind a pooler. One that
/// waits for its client is not blocked: it lasts until the server notices the dead socket.
async fn read_status(executor: &Executor) -> Result<ServerStatus> {
    let sql = format!(
        "SELECT current_setting('transaction_read_only')::boolean, inet_client_port(), ({}), (
            SELECT coalesce(wait_event, 'none') FROM pg_stat_get_activity(NULL)
            WHERE starts_with(query, $1) AND pid <> pg_backend_pid() AND state = 'active'
                AND wait_event_type IS DISTINCT FROM 'Client' LIMIT 1),
            current_setting('track_activities')::boolean, pg_backend_pid()",
        schema::INSTALLED_VERSION
    );
    let row = executor.query_row(&on_primary(&sql), &executor.tag).await?;
    Ok(ServerStatus {
        is_read_only: row.try_get(0).map_err(classify)?,
        client_port: row.try_get(1).map_err(classify)?,
        installed_version: row.try_get(2).map_err(classify)?,
        blocked_on: row.try_get(3).map_err(classify)?,
        tracks_activities: row.try_get(4).map_err(classify)?,
        process_id: row.try_get(5).map_err(classify)?,
    })
}

async fn stagger(index: usize) {
    if index > 0 {
        sleep(STAGGER * index as u32).await;
    }
}

async fn within<T>(limit: Duration, step: impl Future<Output = Result<T>>) -> Result<T> {
    timeout(limit, step)
        .await
        .map_err(|_| BackendError::transient("connection timed out"))?
}
