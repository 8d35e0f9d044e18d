//! A connection that replaces its socket whenever the server disconnects, hangs or is demoted.
//!
//! A background [`Supervisor`] owns the socket and publishes it through a watch channel.
//!
//! | Module | Job |
//! |---|---|
//! | [`supervisor`], [`health`] | Connect, check the server's health, and reconnect |
//! | [`handshake`] | Checks that a server can store locks, and has the scripts |
//! | [`upkeep`] | Follows the server's epoch and eviction policy |
//! | [`node`], [`identity`] | Connect the epoch's keeper to a socket, and tell a server from its predecessors |
//! | [`confirm`], [`name`] | Let grants count only while the server is confirmed as the primary |
//! | [`replicas`] | Waits for the replicas, if the URL asks for that |
//! | [`sweep`] | Gives an expiry to the pinned keys of crashed holders |
//! | [`redial`] | Gets a holder back to a new server in time |
//! | [`reauthenticate`] | Replaces the credentials before they expire |
//! | [`cluster_state`] | Asks a node whether the cluster is down |

mod cluster_state;
mod confirm;
mod handshake;
mod health;
mod identity;
mod name;
mod node;
mod reauthenticate;
mod redial;
mod replicas;
mod supervisor;
mod sweep;
mod upkeep;

use std::collections::BTreeSet;
use std::pin::pin;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed, Ordering::SeqCst};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock};
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::{AbortHandle, BoxFuture};
use tokio::runtime::Handle;
use tokio::sync::{Notify, watch};
use tokio::time::timeout;

use self::handshake::Loading;
use self::redial::Redial;
use self::supervisor::Supervisor;
use super::config::{Discovery, RESPONSE_TIMEOUT, ServerConfig};
use super::driver::Message;
use super::epoch::gate::{Access, PINS_ONLY, Pass};
use super::epoch::keeper::Keeper;
use super::lineage::Lineage;
use super::primary::detector::{Detector, UNCONFIRMED};
use super::raw::RawConnection;
use super::scripts::{Route, ScriptCall};
use crate::backend::history::ConnectionHistory;
use crate::protocol::{
    BackendError, Cause, CloseSignal, DataLoss, LostWrites, Result, ServerInfo, Strings, codec,
};
use crate::runtime;
use crate::sync::MutexExt;
use crate::telemetry::FullServerLog;
use crate::url::Address;

/// Replaces a reply that a failover could undo, and that therefore does not count. The reason follows.
pub const UNREPLICATED: &str = "unreplicated ";
/// The lock script's reply while holders may still return.
pub const CLOSED: &str = "closed";
/// Leaves time to transfer the largest fenced value.
const BULK_RESPONSE_TIMEOUT: Duration = Duration::from_secs(10);

pub enum ConnectionEvent {
    /// Requests pass, and messages are delivered.
    Connected,
    Message(Message),
    Disconnected,
    /// Another server has taken over from one that this client has used.
    PrimaryChanged(LostWrites),
    DataLost(DataLoss),
    /// See [`Connection::possibly_lost`].
    Unconfirmed,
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
    /// Whether the socket is subscribed to the announcements of new epochs.
    is_subscribed: bool,
    /// Whether the client has held or requested a lock since the eviction policy was last checked.
    is_in_use: AtomicBool,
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
        // No hold depends on this connection, so the listener is not told of a disconnect. It is
        // told of a reconnect, which makes the waiters subscribe again.
        let forward = Arc::new(move |event| match event {
            ConnectionEvent::Disconnected => was_lost.store(true, SeqCst),
            ConnectionEvent::Connected if !was_lost.load(SeqCst) => {}
            event => listener(event),
        });
        Arc::new(Connection::start(self.config.clone(), None, forward, None))
    }
}

pub struct Connection {
    address: Address,
    state: watch::Receiver<State>,
    generation: Arc<AtomicU64>,
    health_check_requested: Arc<Notify>,
    has_refused_slot: Arc<AtomicBool>,
    history: Arc<ConnectionHistory>,
    lineage: Arc<Mutex<Lineage>>,
    /// Only the main connection of a client with epochs has a gate, and a detector.
    keeper: Option<Arc<Keeper>>,
    detector: Option<Arc<Detector>>,
    redial: Arc<Redial>,
    full_server_log: Arc<FullServerLog>,
    replicas: u8,
    fails_if_refused: bool,
    close_signal: CloseSignal,
    /// A connection can end before its backend does, for example that to a former primary.
    supervisor: AbortHandle,
}

impl Connection {
    /// Starts connecting in the background, with a subscription to `channel`.
    pub fn open(config: ServerConfig, channel: String, listener: Listener) -> Self {
        Self::start(config, Some(channel), listener, None)
    }

    /// Like [`open`](Self::open), for the cluster node that has replaced this one. Once it is
    /// connected, it reports [`ConnectionEvent::PrimaryChanged`].
    pub fn open_successor(
        &self,
        config: ServerConfig,
        channel: String,
        listener: Listener,
    ) -> Self {
        Self::start(config, Some(channel), listener, Some(self))
    }

    /// Starts an additional connection to `config.address`, without a subscription.
    pub fn auxiliary(mut config: ServerConfig) -> Self {
        if let Discovery::Sentinel(_) = config.discovery {
            config.discovery = Discovery::Direct;
        }
        Self::start(config, None, Arc::new(drop), None)
    }

    fn start(
        config: ServerConfig,
        channel: Option<String>,
        listener: Listener,
        former: Option<&Self>,
    ) -> Self {
        let (channel, loading) = match config.exit {
            Some(_) => (None, Loading::Trusted),
            None => (channel, Loading::IfMissing),
        };
        // Copies, because requests in flight can keep the former connection and its health checks alive.
        let lineage = former.map(|it| it.lineage().clone()).unwrap_or_default();
        let former_keeper = former.and_then(|it| it.keeper.as_deref());
        let keeper = (channel.is_some() && config.epochs.is_some())
            .then(|| Arc::new(former_keeper.map(Keeper::successor).unwrap_or_default()));
        let detector = keeper.is_some().then(|| {
            let inherited = former.and_then(|it| it.detector.as_deref()).map(Detector::successor);
            Arc::new(inherited.unwrap_or_else(|| confirm::new_detector(&config)))
        });
        let (sender, state) = watch::channel(Err(not_connected().at(&config.address)));
        let health_check_requested = Arc::new(Notify::new());
        let generation = Arc::<AtomicU64>::default();
        let has_refused_slot = Arc::<AtomicBool>::default();
        let history = Arc::new(match channel {
            Some(_) => ConnectionHistory::default(),
            None => ConnectionHistory::already_connected(),
        });
        let supervisor = Supervisor {
            history: history.clone(),
            loading: Mutex::new(loading),
            keeper: keeper.clone(),
            detector: detector.clone(),
            is_replaced: Notify::new(),
            redial: Arc::default(),
            lineage: Arc::new(Mutex::new(lineage)),
            is_cluster_down: AtomicBool::new(false),
            has_refused_slot: has_refused_slot.clone(),
            channel,
            listener,
            state: sender,
            generation: generation.clone(),
            health_check_requested: health_check_requested.clone(),
        };
        let close_signal = config.close_signal.clone();
        Self {
            address: config.address.clone(),
            state,
            generation,
            health_check_requested,
            has_refused_slot,
            history,
            lineage: supervisor.lineage.clone(),
            keeper,
            detector,
            redial: supervisor.redial.clone(),
            full_server_log: config.full_server_log.clone(),
            replicas: config.replicas,
            fails_if_refused: config.fails_if_refused,
            supervisor: runtime::spawn(close_signal.until_closed(supervisor.run(config))),
            close_signal,
        }
    }

    pub fn address(&self) -> &Address {
        &self.address
    }

    /// Returns the server of the current socket. With Sentinel, that is the primary.
    pub fn connected_address(&self) -> Option<Address> {
        Some(self.state.borrow().as_ref().ok()?.raw.address.clone())
    }

    /// `call` has the gate's argument while it is in flight, so a cancelled one must not be sent again.
    pub async fn eval(&self, call: &mut ScriptCall) -> Result<Strings> {
        let recoveries = self.keeper.as_ref().map_or(0, |it| it.gate().recoveries());
        let mut socket = self.wait_until_connected().await?;
        if call.route == Route::Bulk {
            return socket.bulk().send_strings(&call.command).boxed().await;
        }
        let pass = match (call.access, &self.keeper) {
            (Some(access), Some(keeper)) => match keeper.try_admit(access, recoveries) {
                // The gate may have opened for a later socket.
                Some(pass) if self.is_current(&socket) => Some(pass),
                _ => {
                    let pass = self.admit(keeper, access, recoveries).boxed().await?;
                    socket = self.state.borrow().clone()?;
                    Some(pass)
                }
            },
            _ => None,
        };
        if call.access.is_some() && !socket.is_in_use.load(Relaxed) {
            socket.is_in_use.store(true, Relaxed);
        }
        if pass.is_some() {
            self.refresh_confirmation();
        }
        let pins = call.access.is_some() && socket.config.eviction.pins_keys();
        let argument = pass.as_ref().map(|it| &*it.argument).or(pins.then_some(PINS_ONLY));
        if let Some(argument) = argument {
            call.command.push(argument);
        }
        let reply = self.exchange(&socket, &call.command).await;
        if argument.is_some() {
            call.command.pop();
        }
        if let (Ok(lines), Some(pass), Some(keeper)) = (&reply, &pass, &self.keeper)
            && lines.iter().any(|line| line == CLOSED)
        {
            keeper.on_refused(pass);
        }
        match reply {
            Ok(lines) if pass.is_some() && !self.is_confirmed(&socket) => {
                Ok(self.confirm_grants(&socket, lines).boxed().await)
            }
            reply => reply,
        }
    }

    /// Fails unless the server is the primary and has its holders back, so that their absence means
    /// something.
    pub async fn wait_at_gate(&self) -> Result<()> {
        let Some(keeper) = &self.keeper else {
            return Ok(());
        };
        let mut socket = self.wait_until_connected().await?;
        let recoveries = keeper.gate().recoveries();
        if keeper.try_admit(Access::Rival, recoveries).is_none() {
            self.admit(keeper, Access::Rival, recoveries).await?;
            socket = self.state.borrow().clone()?;
        }
        match self.is_confirmed(&socket) || self.confirm(&socket).await {
            true => Ok(()),
            false => Err(BackendError::transient(UNCONFIRMED).at(&socket.raw.address)),
        }
    }

    async fn admit(&self, keeper: &Keeper, access: Access, recoveries: u64) -> Result<Pass> {
        let raw = self.state.borrow().clone()?.raw.clone();
        // The question about the epoch has as long as any request, which depends on the server's distance.
        let admission = async {
            match raw.while_responsive(pin!(keeper.until_answered())).await {
                Some(()) => keeper.admit(access, recoveries).await,
                None => Err(BackendError::transient("request timed out")),
            }
        };
        let mut state = self.state.clone();
        let admitted = tokio::select! {
            biased;
            admitted = admission => admitted,
            () = state.wait_for(Result::is_err).map(drop) => Err(not_connected()),
        };
        self.close_signal.ensure_open()?;
        // If the socket has ended meanwhile, that is the better reason.
        let socket = self.state.borrow().clone()?;
        admitted.map_err(|error| error.at(&socket.raw.address))
    }

    fn is_current(&self, socket: &Arc<Socket>) -> bool {
        self.state.borrow().as_ref().is_ok_and(|current| Arc::ptr_eq(current, socket))
    }

    /// Sends a command at most once.
    pub fn send<'a>(&'a self, command: &'a [&'a str]) -> BoxFuture<'a, Result<Vec<String>>> {
        Box::pin(async move { Ok(self.send_strings(&command.iter().collect()).await?.to_vec()) })
    }

    async fn send_strings(&self, command: &Strings) -> Result<Strings> {
        self.exchange(&*self.wait_until_connected().await?, command).await
    }

    async fn exchange(&self, socket: &Socket, command: &Strings) -> Result<Strings> {
        let raw = &socket.raw;
        let request = pin!(async {
            let reply = raw.exchange(command).await?;
            if self.replicas == 0 {
                return Ok(reply);
            }
            self.confirm_replication(socket, command, reply).boxed().await
        });
        let result = raw.while_responsive(request).await.unwrap_or_else(|| {
            self.health_check_requested.notify_one();
            Err(BackendError::transient("request timed out"))
        });
        let result = result.map_err(|error| error.at(&raw.address));
        result.inspect_err(|error| self.log_if_full(error))
    }

    pub fn log_if_full(&self, error: &BackendError) {
        if *error.cause() == Cause::OutOfMemory {
            self.full_server_log.refused(error);
        }
    }

    /// Records that another server has taken over from this one.
    pub fn pass_outage_to(&self, successor: &Self) {
        self.history.pass_outage_to(&successor.history, &successor.address);
    }

    /// Gives up on a server that is disconnected. The requests that wait for it fail at once.
    /// A first attempt continues, because a stale slot map can omit a healthy new primary.
    pub fn stop_reconnecting(&self) {
        if !self.is_connected() && !self.is_starting() {
            self.supervisor.abort();
        }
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
            address: self.address.to_string(),
            report: self.send(&["INFO"]).await.map(|reply| reply.concat()),
        }
    }

    pub fn lineage(&self) -> MutexGuard<'_, Lineage> {
        self.lineage.lock_unpoisoned()
    }

    /// Triggers a health check.
    pub fn check_health(&self) {
        self.redial.on_health_check_requested();
        self.detector.iter().for_each(|detector| detector.on_demand());
        self.health_check_requested.notify_one();
        let Ok(socket) = self.state.borrow().clone() else {
            return;
        };
        socket.is_in_use.store(true, Relaxed);
        // Without the lock script's refusal and the announcement that follows, only this notices a flush.
        if let Some(keeper) = &self.keeper
            && (keeper.gate().is_unguarded()
                || socket.config.polling.is_enabled()
                || !socket.is_subscribed)
        {
            keeper.check();
        }
    }

    /// Returns whether a lock request would be sent at once.
    pub fn accepts_requests(&self) -> bool {
        self.is_connected() && self.keeper.as_ref().is_none_or(|it| it.gate().is_open())
    }

    pub fn is_recovering(&self) -> bool {
        self.keeper.as_ref().is_some_and(|it| it.gate().is_closed())
    }

    /// Returns whether the lock script has turned out not to notice a flush.
    pub fn is_unguarded(&self) -> bool {
        self.keeper.as_ref().is_some_and(|it| it.gate().is_unguarded())
    }

    pub fn is_connected(&self) -> bool {
        !self.close_signal.is_closed() && self.state.borrow().is_ok()
    }

    /// Returns whether the first attempt to connect is still in progress.
    pub fn is_starting(&self) -> bool {
        matches!(&*self.state.borrow(), Err(error) if *error.cause() == Cause::NotConnectedYet)
    }

    /// Returns whether a request for an unassigned slot has cost a socket, since the last call of
    /// [`forget_refused_slot`](Self::forget_refused_slot).
    pub fn has_refused_slot(&self) -> bool {
        self.has_refused_slot.load(SeqCst)
    }

    pub fn forget_refused_slot(&self) {
        self.has_refused_slot.store(false, SeqCst);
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

    pub fn close_sharded(&self) {
        let state = self.state.borrow().clone();
        if let Ok(socket) = state {
            socket.sharded.lock_unpoisoned().take();
        }
    }

    /// Returns the current socket, and waits briefly for one during a reconnect.
    async fn wait_until_connected(&self) -> State {
        self.close_signal.ensure_open()?;
        let is_settled = |state: &State| match state {
            Err(error @ BackendError::Transient(_)) => {
                self.fails_if_refused && error.is_connection_refused()
            }
            _ => true,
        };
        // Check first: `wait_for` can make a busy task yield, which would reorder commands.
        let current = self.state.borrow().clone();
        if is_settled(&current) {
            return current;
        }
        let mut state = self.state.clone();
        let _ = timeout(RESPONSE_TIMEOUT, state.wait_for(is_settled)).boxed().await;
        state.borrow().clone()
    }
}

impl Drop for Connection {
    fn drop(&mut self) {
        self.supervisor.abort();
    }
}

pub fn not_connected() -> BackendError {
    BackendError::transient("not connected yet").with_cause(Cause::NotConnectedYet)
}
