//! A connection that replaces its socket whenever the server disconnects, hangs or is demoted.
//!
//! A background [`Supervisor`] owns the socket and publishes it through a watch channel.

use std::collections::BTreeSet;
use std::pin::pin;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::SeqCst};
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;

use futures_util::future::AbortHandle;
use tokio::runtime::Handle;
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, sleep, sleep_until, timeout};

use super::config::{Discovery, RESPONSE_TIMEOUT, ServerConfig};
use super::driver::{CONNECT_TIMEOUT, Message, Subscription};
use super::handshake::{self, HELLO};
use super::raw_connection::RawConnection;
use super::reauthenticate::keep_authenticated;
use super::scripts::{self, Route, ScriptCall};
use super::sentinel::Sentinels;
use crate::protocol::{BackendError, Result, ServerInfo, Strings, codec};
use crate::runtime;
use crate::sync::MutexExt;
use crate::telemetry::ConnectionLog;

/// How often the server's role is checked, unless a probe comes first.
const HEALTH_CHECK_INTERVAL: Duration = Duration::from_secs(15);

/// Replaces a reply in a batch that too few replicas have acknowledged. The reason follows.
pub const UNREPLICATED: &str = "unreplicated ";
/// How often to retry a subscription that a full server has refused.
const RESUBSCRIBE_INTERVAL: Duration = Duration::from_secs(2);
/// Leaves time to transfer the largest fenced value.
const BULK_RESPONSE_TIMEOUT: Duration = Duration::from_secs(10);

pub enum ConnectionEvent {
    Connected,
    Message(Message),
    Disconnected,
}

/// Called on the supervisor's task, so it must not block.
pub type Listener = Arc<dyn Fn(ConnectionEvent) + Send + Sync>;

/// The current socket, or the reason why there is none.
type State = Result<Arc<Socket>>;

struct Socket {
    raw: Arc<RawConnection>,
    config: ServerConfig,
    runtime: Handle,
    /// Serves [`Route::Bulk`]. It closes with this socket, so it never reads from a former primary.
    bulk: OnceLock<Connection>,
    /// Subscribes to shard channels, and also closes with this socket.
    sharded: Mutex<Option<Arc<Connection>>>,
    has_shard_channels: bool,
    listener: Listener,
}

impl Socket {
    fn bulk(&self) -> &Connection {
        self.bulk.get_or_init(|| {
            // The caller's runtime may shut down before the client's.
            let _context = self.runtime.enter();
            Connection::auxiliary(ServerConfig {
                response_timeout: BULK_RESPONSE_TIMEOUT,
                ..self.config.clone()
            })
        })
    }

    fn open_sharded(&self) -> Arc<Connection> {
        let _context = self.runtime.enter();
        let (listener, was_lost) = (self.listener.clone(), AtomicBool::new(false));
        // A reconnect makes waiters subscribe again. No hold depends on this connection.
        let forward = Arc::new(move |event| match event {
            ConnectionEvent::Disconnected => was_lost.store(true, SeqCst),
            ConnectionEvent::Connected if !was_lost.load(SeqCst) => {}
            event => listener(event),
        });
        Arc::new(Connection::start(self.config.clone(), None, forward))
    }
}

pub struct Connection {
    address: String,
    state: watch::Receiver<State>,
    generation: Arc<AtomicU64>,
    probe_requested: Arc<Notify>,
    replicas: u8,
    fails_fast: bool,
    supervisor: AbortHandle,
}

impl Connection {
    /// Starts connecting in the background, with a subscription to `channel`.
    pub fn open(config: ServerConfig, channel: String, listener: Listener) -> Self {
        Self::start(config, Some(channel), listener)
    }

    /// Starts an additional connection to `config.address`, without a subscription.
    pub fn auxiliary(mut config: ServerConfig) -> Self {
        if let Discovery::Sentinel(_) = config.discovery {
            config.discovery = Discovery::Direct;
        }
        Self::start(config, None, Arc::new(drop))
    }

    fn start(config: ServerConfig, channel: Option<String>, listener: Listener) -> Self {
        let (sender, state) = watch::channel(Err(not_connected().at(&config.address)));
        let probe_requested = Arc::new(Notify::new());
        let generation = Arc::<AtomicU64>::default();
        let supervisor = Supervisor {
            // An auxiliary connection reuses a configuration that works.
            has_connected: channel.is_none(),
            channel,
            listener,
            state: sender,
            generation: generation.clone(),
            log: ConnectionLog::default(),
            probe_requested: probe_requested.clone(),
        };
        Self {
            address: config.address.to_string(),
            state,
            generation,
            probe_requested,
            replicas: config.replicas,
            fails_fast: config.fails_fast,
            supervisor: runtime::spawn(supervisor.run(config)),
        }
    }

    pub async fn eval(&self, call: &ScriptCall) -> Result<Strings> {
        if call.route == Route::Bulk {
            let socket = self.wait_until_connected().await?;
            return Box::pin(socket.bulk().exchange(&call.command)).await;
        }
        self.exchange(&call.command).await
    }

    /// Sends a command at most once.
    pub async fn send(&self, command: &[&str]) -> Result<Vec<String>> {
        Ok(self.exchange(&command.iter().collect()).await?.to_vec())
    }

    async fn exchange(&self, command: &Strings) -> Result<Strings> {
        let socket = self.wait_until_connected().await?;
        let raw = &socket.raw;
        let request = pin!(async {
            let reply = raw.exchange(command).await?;
            if self.replicas == 0 {
                return Ok(reply);
            }
            Box::pin(self.confirm_replication(&socket, command, reply)).await
        });
        let result = raw.while_responsive(request).await.unwrap_or_else(|| {
            self.probe();
            Err(BackendError::transient("request timed out"))
        });
        result.map_err(|error| error.at(&raw.address))
    }

    /// Waits for the replicas if `reply` reports a write that must survive a failover.
    async fn confirm_replication(
        &self,
        socket: &Socket,
        command: &Strings,
        reply: Strings,
    ) -> Result<Strings> {
        let is_user_data = reply.get(0) == Some("value");
        if is_user_data || !reply.iter().any(needs_replication) {
            return Ok(reply);
        }
        let Err(error) = socket.raw.wait_for_replicas(self.replicas).await else {
            return Ok(reply);
        };
        let script = socket.config.polling.select(&scripts::LOCK);
        let is_batch = reply.len() > 1 && command.get(1) == Some(script.sha1());
        if !is_batch || matches!(error, BackendError::Permanent(_)) {
            return Err(error);
        }
        // The other replies of a batch are valid without the replicas.
        let failure = format!("{UNREPLICATED}{}: {error}", socket.raw.address);
        let confirmed = |line| {
            if needs_replication(line) {
                &failure
            } else {
                line
            }
        };
        Ok(reply.iter().map(confirmed).collect())
    }

    /// Returns the keys of all hashes that match a `SCAN` pattern.
    pub async fn scan_hashes(&self, glob: &str) -> Result<BTreeSet<String>> {
        // A set, because SCAN can return a key more than once.
        let mut keys = BTreeSet::new();
        let mut cursor = "0".to_owned();
        loop {
            let scan = [
                "SCAN", &cursor, "MATCH", glob, "COUNT", "1000", "TYPE", "hash",
            ];
            let mut page = self.send(&scan).await?.into_iter();
            cursor = page.next().ok_or_else(|| codec::unexpected_reply(""))?;
            keys.extend(page);
            if cursor == "0" {
                return Ok(keys);
            }
        }
    }

    pub async fn server_info(&self) -> ServerInfo {
        ServerInfo {
            address: self.address.clone(),
            report: self.send(&["INFO"]).await.map(|reply| reply.concat()),
        }
    }

    /// Triggers a health check.
    pub fn probe(&self) {
        self.probe_requested.notify_one();
    }

    pub fn is_connected(&self) -> bool {
        self.state.borrow().is_ok()
    }

    /// Returns whether the first attempt to connect is still in progress.
    pub fn is_starting(&self) -> bool {
        matches!(&*self.state.borrow(), Err(error) if *error == not_connected().at(&self.address))
    }

    /// Returns a number that changes whenever the subscriptions made with `send` are lost.
    pub fn generation(&self) -> u64 {
        self.generation.load(SeqCst)
    }

    /// Returns a second connection to this cluster node, for `SSUBSCRIBE` and `SUNSUBSCRIBE` only.
    /// Its messages reach this connection's listener. The first call opens it.
    ///
    /// Returns `None` while disconnected, or if the server has no shard channels.
    pub fn sharded(&self) -> Option<Arc<Self>> {
        let socket = self.state.borrow().clone().ok()?;
        let mut sharded = socket.sharded.lock_unpoisoned();
        let open = || sharded.get_or_insert_with(|| socket.open_sharded()).clone();
        socket.has_shard_channels.then(open)
    }

    /// Like [`sharded`](Self::sharded), without opening a connection.
    pub fn sharded_if_open(&self) -> Option<Arc<Self>> {
        let socket = self.state.borrow().clone().ok()?;
        socket.sharded.lock_unpoisoned().clone()
    }

    /// Returns the current socket, and waits briefly for one during a reconnect.
    async fn wait_until_connected(&self) -> State {
        let is_settled = |state: &State| match state {
            Err(error @ BackendError::Transient(_)) => {
                self.fails_fast && error.is_connection_refused()
            }
            _ => true,
        };
        // Check first: `wait_for` can make a busy task yield, which would reorder commands.
        let current = self.state.borrow().clone();
        if is_settled(&current) {
            return current;
        }
        let mut state = self.state.clone();
        let _ = Box::pin(timeout(RESPONSE_TIMEOUT, state.wait_for(is_settled))).await;
        state.borrow().clone()
    }
}

impl Drop for Connection {
    fn drop(&mut self) {
        self.supervisor.abort();
    }
}

pub fn not_connected() -> BackendError {
    BackendError::transient("not connected yet")
}

/// Returns whether a script reported a grant, a size or a fenced write.
fn needs_replication(line: &str) -> bool {
    line.starts_with("granted") || line.starts_with("size ") || line == "written"
}

struct Supervisor {
    channel: Option<String>,
    listener: Listener,
    state: watch::Sender<State>,
    generation: Arc<AtomicU64>,
    probe_requested: Arc<Notify>,
    has_connected: bool,
    log: ConnectionLog,
}

impl Supervisor {
    async fn run(mut self, config: ServerConfig) {
        let mut sentinels = match &config.discovery {
            Discovery::Sentinel(sentinels) => Some(Sentinels::new(sentinels.clone())),
            Discovery::Direct | Discovery::Cluster { .. } => None,
        };
        let mut backoff = config.policy.backoff();
        loop {
            let started_at = Instant::now();
            let error = match &mut sentinels {
                Some(sentinels) => self.serve_primary(sentinels, &config).await,
                None => self.serve(&config).await.at(&config.address),
            };
            self.publish_failure(error);
            // Only attempts that fail quickly can overload the server.
            if started_at.elapsed() > RESPONSE_TIMEOUT {
                backoff.reset();
            }
            sleep(backoff.next_delay()).await;
        }
    }

    /// Like `serve`, for the primary that the Sentinels report. Also returns on a failover.
    async fn serve_primary(
        &mut self,
        sentinels: &mut Sentinels,
        config: &ServerConfig,
    ) -> BackendError {
        let primary = match sentinels.find_primary().await {
            Ok(primary) => primary,
            Err(error) => return error,
        };
        let config = config.with_address(primary.address.clone());
        let state = self.state.subscribe();
        tokio::select! {
            error = self.serve(&config) => error.at(&config.address),
            () = sentinels.wait_for_failover(primary, || state.borrow().is_ok()) => {
                BackendError::transient("failing over to a new primary")
            }
        }
    }

    /// Connects, delivers messages until the socket becomes unusable, and returns the reason.
    async fn serve(&mut self, config: &ServerConfig) -> BackendError {
        let handshake = handshake::establish(config, self.channel.as_deref());
        let established = match timeout(2 * CONNECT_TIMEOUT, handshake).await {
            Ok(Ok(established)) => established,
            Ok(Err(error)) => return error,
            Err(_) => return BackendError::transient("connection timed out"),
        };
        if !self.has_connected
            && let Some(policy) = established.eviction_policy
            && policy != "noeviction"
        {
            tracing::warn!(
                "the server can evict held locks when it runs out of memory: \
                 maxmemory-policy is {policy} (set it to noeviction)"
            );
        }
        self.has_connected = true;

        let socket = Socket {
            raw: Arc::new(established.connection),
            config: config.clone(),
            runtime: Handle::current(),
            bulk: OnceLock::new(),
            sharded: Mutex::default(),
            has_shard_channels: established.has_shard_channels,
            listener: self.listener.clone(),
        };
        let socket = Arc::new(socket);
        self.publish_socket(&socket);
        tokio::select! {
            error = self.deliver_messages(established.subscription) => error,
            error = self.monitor_health(&socket) => error,
            never = keep_authenticated(&socket.raw, config) => match never {},
            () = self.wait_until_subscribable(config), if established.is_subscription_pending => {
                BackendError::transient("reconnecting to subscribe")
            }
        }
    }

    /// Returns once a full server accepts the subscription. Each attempt has its own socket, because
    /// a refused subscription can make a socket unusable.
    async fn wait_until_subscribable(&self, config: &ServerConfig) {
        tracing::warn!(
            "{}: the server is out of memory and refuses SUBSCRIBE, so notifications are \
             suspended (raise maxmemory or delete data)",
            config.address
        );
        let channel = self.channel.as_deref();
        loop {
            sleep(RESUBSCRIBE_INTERVAL).await;
            let attempt = RawConnection::connect(config, channel.as_slice());
            if let Ok(Ok(_)) = timeout(2 * CONNECT_TIMEOUT, attempt).await {
                return;
            }
        }
    }

    async fn deliver_messages(&self, mut subscription: Subscription) -> BackendError {
        while let Some(message) = subscription.next().await {
            (self.listener)(ConnectionEvent::Message(message));
        }
        BackendError::transient("connection lost")
    }

    /// Returns when the server stops replying, or is no longer the primary.
    async fn monitor_health(&self, socket: &Arc<Socket>) -> BackendError {
        let Socket { raw, config, .. } = &**socket;
        let initial_round_trip = raw.round_trip_time();
        config.policy.observe_round_trip(initial_round_trip);
        loop {
            let _ = timeout(HEALTH_CHECK_INTERVAL, self.probe_requested.notified()).await;
            let sent_at = Instant::now();
            let mut hello = pin!(raw.send(HELLO));
            let Some(reply) = raw.while_responsive(hello.as_mut()).await else {
                // Reported at once, because a replacement could already be granting our locks.
                let timed_out = BackendError::transient("request timed out");
                self.publish_failure(timed_out.clone().at(&config.address));
                raw.endpoint.avoid();
                if !is_only_slow(config, hello, sent_at).await {
                    return timed_out;
                }
                config.policy.observe_round_trip(sent_at.elapsed());
                raw.set_round_trip_time(
                    sent_at.elapsed().min(config.policy.response_timeout() / 2),
                );
                // The listener has seen a disconnect, and expects a new socket.
                raw.reset_subscriptions();
                socket.sharded.lock_unpoisoned().take();
                if raw.has_shard_subscriptions() {
                    // They cannot be cancelled in one command, so start over.
                    return timed_out;
                }
                self.publish_socket(socket);
                self.probe_requested.notify_one();
                continue;
            };
            config.policy.observe_round_trip(sent_at.elapsed());
            // The allowance for a slow server ends when it recovers.
            let round_trip = sent_at.elapsed().min(raw.round_trip_time());
            raw.set_round_trip_time(round_trip.max(initial_round_trip));
            if let Ok(hello) = reply
                && let Err(error) = handshake::check_server(config, &hello)
            {
                return error;
            }
        }
    }

    fn publish_socket(&self, socket: &Arc<Socket>) {
        let _ = self.state.send_replace(Ok(socket.clone()));
        (self.listener)(ConnectionEvent::Connected);
        // An auxiliary connection would repeat the messages of the main one.
        if self.channel.is_some() {
            self.log.connected(&socket.config.address);
        }
    }

    fn publish_failure(&self, error: BackendError) {
        error.log(&self.log);
        if self.state.borrow().is_ok() {
            self.generation.fetch_add(1, SeqCst);
            (self.listener)(ConnectionEvent::Disconnected);
        }
        let error = match error {
            // The configuration has worked before, so assume a password rotation or a failover.
            BackendError::Permanent(message) if self.has_connected => {
                BackendError::Transient(message)
            }
            error => error,
        };
        let _ = self.state.send_replace(Err(error));
    }
}

/// Tells a slow server from a broken socket: the overdue reply arrives before a new connection is
/// ready.
async fn is_only_slow(
    config: &ServerConfig,
    overdue_hello: impl Future<Output = Result<Vec<String>>>,
    sent_at: Instant,
) -> bool {
    let reconnect = async {
        let mut backoff = config.policy.backoff();
        loop {
            match RawConnection::connect(config, &[]).await {
                Ok((connection, _)) => return connection.endpoint.release(),
                Err(_) => sleep(backoff.next_delay()).await,
            }
        }
    };
    tokio::select! {
        biased;
        reply = overdue_hello => {
            reply.is_ok_and(|hello| handshake::check_server(config, &hello).is_ok())
        }
        () = sleep_until(sent_at + config.policy.response_timeout()) => false,
        () = reconnect => false,
    }
}
