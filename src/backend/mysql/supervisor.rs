//! The background task that finds the primary, and reconnects whenever a session fails.

use std::net::SocketAddr;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;

use mysql_async::prelude::FromRow;
use tokio::sync::mpsc::{UnboundedSender, unbounded_channel};
use tokio::sync::oneshot;
use tokio::time::{Instant, timeout};

use super::config::Config;
use super::connection::{Connection, decode_rows};
use super::expiry::Reaper;
use super::galera;
use super::handshake::{self, OpenError};
use super::jobs::{JobQueue, Responder, WorkItem};
use super::sweep::Sweeper;
use super::worker::Worker;
use crate::backend::history::ConnectionHistory;
use crate::backend::net::{self, AddressRotation, Peer};
use crate::protocol::{BackendError, Closer, Event, Result};
use crate::url::{Address, HostPort};

/// How long a request waits for a connection attempt in progress.
const CONNECTION_WAIT: Duration = Duration::from_millis(500);

/// Submits jobs to the task, and ends it when closed or dropped.
pub struct Handle {
    jobs: UnboundedSender<WorkItem>,
    /// The hosts, for error messages.
    address: String,
    is_connected: Arc<AtomicBool>,
    reaches_several_writers: Arc<AtomicBool>,
    closer: Closer,
}

impl Handle {
    pub fn spawn(config: Config, events: UnboundedSender<Event>) -> Self {
        let (jobs, incoming) = unbounded_channel();
        let hosts: Vec<_> = config.hosts.iter().map(ToString::to_string).collect();
        let supervisor = Supervisor {
            config,
            events,
            jobs: JobQueue::new(incoming),
            sweeper: Sweeper::new(),
            reaper: Reaper::default(),
            is_connected: Arc::default(),
            reaches_several_writers: Arc::default(),
            rotation: AddressRotation::default(),
            last_error: BackendError::transient("not connected yet"),
            address: hosts.join(","),
            history: ConnectionHistory::default(),
        };
        let handle = Self {
            jobs,
            address: hosts.join(","),
            is_connected: supervisor.is_connected.clone(),
            reaches_several_writers: supervisor.reaches_several_writers.clone(),
            closer: Closer::default(),
        };
        tokio::spawn(handle.closer.signal().until_closed(supervisor.run()));
        handle
    }

    pub async fn submit<T>(&self, job: impl FnOnce(Responder<T>) -> WorkItem) -> Result<T> {
        self.closer.signal().ensure_open()?;
        let (responder, reply) = oneshot::channel();
        let _ = self.jobs.send(job(responder));
        reply
            .await
            .unwrap_or_else(|_| Err(BackendError::transient("connection lost")))
            .map_err(|error| error.at(&self.address))
    }

    pub async fn query<T: FromRow>(&self, sql: String) -> Result<Vec<T>> {
        decode_rows(self.submit(|reply| WorkItem::Query { sql, reply }).await?)
    }

    pub fn is_connected(&self) -> bool {
        !self.closer.signal().is_closed() && self.is_connected.load(Relaxed)
    }

    pub fn close(&self) {
        self.closer.close();
    }

    /// Returns whether any connection so far has shown that. See [`galera`].
    pub fn reaches_several_writers(&self) -> bool {
        self.reaches_several_writers.load(Relaxed)
    }
}

struct Supervisor {
    config: Config,
    events: UnboundedSender<Event>,
    jobs: JobQueue,
    sweeper: Sweeper,
    reaper: Reaper,
    is_connected: Arc<AtomicBool>,
    reaches_several_writers: Arc<AtomicBool>,
    rotation: AddressRotation,
    last_error: BackendError,
    address: String,
    history: ConnectionHistory,
}

impl Supervisor {
    async fn run(mut self) {
        let mut backoff = self.config.policy.backoff();
        loop {
            match self.connect().await {
                Ok(Primary {
                    connection,
                    is_one_of_several,
                }) => {
                    if is_one_of_several && !self.reaches_several_writers.swap(true, Relaxed) {
                        tracing::warn!("{}", galera::SEVERAL_WRITERS);
                    }
                    let started = Instant::now();
                    self.last_error = self.serve(connection).await;
                    backoff.record_session(started.elapsed());
                    self.jobs.fail_all_but_renewals(&self.last_error);
                }
                Err(error) => {
                    self.history.record_failure(&error.clone().at(&self.address));
                    self.last_error = self.history.error_for_callers(error);
                    self.jobs.fail_all(&self.last_error);
                }
            }
            backoff.wait().await;
        }
    }

    async fn connect(&mut self) -> Result<Primary> {
        let mut attempt = pin!(find_primary(&mut self.config, &self.rotation));
        loop {
            match timeout(CONNECTION_WAIT, &mut attempt).await {
                Ok(result) => return result,
                Err(_) => self.jobs.fail_all(&self.last_error),
            }
        }
    }

    async fn serve(&mut self, connection: Connection) -> BackendError {
        self.is_connected.store(true, Relaxed);
        let _ = self.events.send(Event::Reconnected);
        self.history.record_connection(&self.address);
        let worker = Worker::new(connection, &self.config, &self.events);
        let Err(error) = worker.run(&mut self.jobs, &mut self.sweeper, &mut self.reaper).await;
        self.is_connected.store(false, Relaxed);
        let _ = self.events.send(Event::Disconnected);
        self.history.record_failure(&error.clone().at(&self.address));
        error
    }
}

struct Primary {
    connection: Connection,
    /// Whether the same URL may have led other clients to another writable server.
    is_one_of_several: bool,
}

impl Primary {
    async fn open(
        config: &Config,
        host: &Address,
        address: &Peer,
        has_alternatives: bool,
    ) -> Result<Self, OpenError> {
        let mut connection = handshake::open(config, host, address).await?;
        Ok(Self {
            is_one_of_several: has_alternatives && connection.has_several_writers().await?,
            connection,
        })
    }
}

/// Tries each address once. The hosts rotate, so one whose session has failed is tried last.
///
/// Addresses are not raced: the server blocks a client host that abandons too many handshakes.
async fn find_primary(config: &mut Config, rotation: &AddressRotation) -> Result<Primary> {
    let mut failures = Vec::new();
    for host in config.hosts.clone() {
        config.hosts.rotate_left(1);
        let mut has_alternatives = config.hosts.len() > 1;
        let addresses = match &host {
            Address::Tcp(host) => {
                let addresses = resolve(config, host).await.unwrap_or_else(|error| {
                    failures.push(error);
                    Vec::new()
                });
                has_alternatives |= galera::are_several_servers(&addresses);
                rotation.sort(addresses).into_iter().map(Peer::Tcp).collect()
            }
            Address::Unix(path) => vec![Peer::Unix(path.clone())],
        };
        for address in addresses {
            match Primary::open(config, &host, &address, has_alternatives).await {
                Ok(primary) => {
                    if let Peer::Tcp(address) = address {
                        rotation.move_to_back(address);
                    }
                    return Ok(primary);
                }
                Err(OpenError::ReadOnly) => {}
                Err(OpenError::Failed(error)) => failures.push(error),
            }
        }
    }
    // A refusal is more informative than another host's outage.
    let failure = failures
        .into_iter()
        .max_by_key(|error| matches!(error, BackendError::Permanent(_)));
    Err(failure.unwrap_or_else(|| {
        BackendError::permanent("the server is read-only (add the primary to the URL's hosts)")
    }))
}

async fn resolve(config: &Config, host: &HostPort) -> Result<Vec<SocketAddr>> {
    timeout(config.policy.connect_timeout(), net::resolve_all(host))
        .await
        .map_err(|_| BackendError::transient("host name lookup timed out"))?
        .map_err(|error| BackendError::transient(error.to_string()))
}
