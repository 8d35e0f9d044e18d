//! One simulated server, with the server side of its connections.

use std::mem::take;
use std::num::NonZeroU32;
use std::ops::Range;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering::SeqCst};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use futures_util::future::join_all;
use simulation::database::{Keys, Message};
use simulation::server::{OutOfMemory, Server};
use simulation::{LOCK_SCRIPT, START_TIME_US};
use tokio::sync::mpsc::UnboundedSender;
use tokio::time::{Instant, sleep, sleep_until};

use crate::capabilities::{Deployment, Setup, Wakeups};
use crate::epochs::{Epochs, Hosting, Link, LinkEnd};
use crate::protocol::timing::BACKOFF_THRESHOLD;
use crate::protocol::{Capabilities, Event, LockInfo, LostWrites, Request, codec};
use crate::scripts::{
    FENCED_SCRIPT, HGETALL_SCRIPT, INSPECT_SCRIPT, QUEUE_PTTL_SCRIPT, ScriptCall, decode_event,
    take_messages,
};
use crate::uneven::{Delay, Pauses, QUOTA_PERIOD};
use crate::{MILLI, SECOND, one_in, pick, trace, up_to};

/// The default setup: one primary at a time, which can fail over.
pub const SENTINEL: Setup = Setup {
    deployment: Deployment::Sentinel,
    wakeups: Wakeups::Events,
    keeps_receipts: true,
};

pub const CLUSTER: Setup = Setup {
    deployment: Deployment::Cluster,
    ..SENTINEL
};

pub const POLLING: Setup = Setup {
    wakeups: Wakeups::Polling,
    ..SENTINEL
};

const POLLING_PRELUDE: &str = include_str!("../../../lua/polling.v2.lua");

pub struct Node {
    pub capabilities: Capabilities,
    /// Without these, its clients have no gate, like those of Redlock.
    pub epochs: Option<Epochs>,
    server: Mutex<Server>,
    script: String,
    started: Instant,
    clock_lag: Mutex<Duration>,
    connections: Mutex<Vec<Arc<Connection>>>,
    faults_enabled: AtomicBool,
    stops: Mutex<Option<Stops>>,
    link: Mutex<Option<Link>>,
    /// The former primary, if it is still alive.
    deposed: Mutex<Option<Arc<Self>>>,
    is_deposed: bool,
    pub backoff_threshold: Mutex<NonZeroU32>,
}

/// The times at which a server with uneven delay does not run.
struct Stops {
    delay: Delay,
    pauses: Pauses,
    /// The current or next one.
    current: Range<Instant>,
}

pub struct InFlight {
    pub arrives_at: Instant,
    pub incoming: Incoming,
}

/// What reaches a client, apart from replies.
#[derive(Clone)]
pub enum Incoming {
    /// From the lock script.
    Message(Event),
    /// From the epoch script.
    Announcement,
    Connected {
        socket: u64,
    },
    Disconnected,
    FailedOver,
}

impl Incoming {
    /// Returns what it means to a client without a gate.
    pub fn into_event(self) -> Option<Event> {
        match self {
            Self::Message(event) => Some(event),
            Self::Announcement => None,
            Self::Connected { .. } => Some(Event::Reconnected),
            Self::Disconnected => Some(Event::Disconnected),
            Self::FailedOver => Some(Event::PrimaryChanged(LostWrites::Unknown)),
        }
    }
}

pub struct Connection {
    pub channel: String,
    is_up: AtomicBool,
    /// Counts the reconnects.
    socket: AtomicU64,
    /// The client has closed it or was killed, so it is never restored.
    is_closed: AtomicBool,
    pub is_to_deposed: AtomicBool,
    reaches_authority: AtomicBool,
    /// The reply to the next call of the lock script is lost.
    pub loses_reply: AtomicBool,
    /// So is the next question to the authority.
    pub loses_question: AtomicBool,
    /// What the client's distance adds to each round trip.
    pub round_trip: Mutex<Duration>,
    /// How many requests the client has sent to the lock script.
    pub requests: AtomicUsize,
    /// Its health checks, and its questions to the authority.
    pub checks: AtomicUsize,
    pub questions: AtomicUsize,
    events: UnboundedSender<InFlight>,
}

impl Connection {
    pub fn is_up(&self) -> bool {
        self.is_up.load(SeqCst)
    }

    pub fn is_closed(&self) -> bool {
        self.is_closed.load(SeqCst)
    }

    pub fn socket(&self) -> u64 {
        self.socket.load(SeqCst)
    }

    pub fn reaches_authority(&self) -> bool {
        self.reaches_authority.load(SeqCst)
    }

    pub fn set_reaches_authority(&self, reaches: bool) {
        self.reaches_authority.store(reaches, SeqCst);
    }

    /// Returns whether a request that was sent on this socket can still arrive.
    pub fn carries(&self, socket: u64) -> bool {
        self.is_up() && self.socket.load(SeqCst) == socket
    }

    fn send(&self, incoming: Incoming, delay: Duration) {
        let arrives_at = Instant::now() + delay;
        let _ = self.events.send(InFlight {
            arrives_at,
            incoming,
        });
    }
}

impl Stops {
    fn end_of_current(&mut self) -> Option<Instant> {
        let now = Instant::now();
        while self.current.end <= now {
            let (runs_for, stops_for) = match self.delay {
                Delay::Quota(budget) => (budget, QUOTA_PERIOD - budget),
                delay => (
                    self.pauses.gap.max(MILLI),
                    self.pauses.next(delay.longest()),
                ),
            };
            let start = self.current.end + runs_for;
            self.current = start..start + stops_for;
        }
        self.current.contains(&now).then_some(self.current.end)
    }
}

impl Node {
    pub fn new(script: &str) -> Arc<Self> {
        Self::with_capabilities(script, SENTINEL.capabilities())
    }

    pub fn with_capabilities(script: &str, capabilities: Capabilities) -> Arc<Self> {
        Self::start(script, capabilities, None)
    }

    /// Returns a node without random faults, whose epoch has been open for a long time.
    pub fn with_epochs(capabilities: Capabilities, hosting: Hosting) -> Arc<Self> {
        let node = Self::start(LOCK_SCRIPT, capabilities, Some(Epochs::new(hosting)));
        node.epochs().establish(&mut node.server.lock().unwrap());
        *node.link.lock().unwrap() = hosting.replica.map(|_| Link::new());
        node.heal();
        node
    }

    fn start(script: &str, capabilities: Capabilities, epochs: Option<Epochs>) -> Arc<Self> {
        Arc::new(Self {
            capabilities,
            epochs,
            server: Mutex::default(),
            script: match capabilities.needs_polling {
                true => [POLLING_PRELUDE, script].concat(),
                false => script.to_owned(),
            },
            started: Instant::now(),
            clock_lag: Mutex::default(),
            connections: Mutex::default(),
            faults_enabled: AtomicBool::new(true),
            stops: Mutex::default(),
            link: Mutex::default(),
            deposed: Mutex::default(),
            is_deposed: false,
            backoff_threshold: Mutex::new(BACKOFF_THRESHOLD),
        })
    }

    pub fn epochs(&self) -> &Epochs {
        self.epochs.as_ref().expect("the node has epochs")
    }

    pub fn set_delay(&self, delay: Delay) {
        *self.stops.lock().unwrap() = (delay != Delay::Even).then(|| Stops {
            delay,
            pauses: Pauses::new(),
            current: Instant::now()..Instant::now(),
        });
    }

    /// Stops the server once, from now on.
    pub fn stop_for(&self, length: Duration) {
        *self.stops.lock().unwrap() = Some(Stops {
            delay: Delay::Quota(QUOTA_PERIOD),
            pauses: Pauses::new(),
            current: Instant::now()..Instant::now() + length,
        });
    }

    /// Completes when the server can execute a call that arrives now.
    pub async fn running(&self) {
        let resumes_at = self.stops.lock().unwrap().as_mut().and_then(Stops::end_of_current);
        if let Some(time) = resumes_at {
            sleep_until(time).await;
        }
    }

    /// Returns the server, with its clock advanced to the current virtual time.
    pub fn server(&self) -> MutexGuard<'_, Server> {
        let mut server = self.server.lock().unwrap();
        let lag = self.clock_lag.lock().unwrap().as_micros() as i64;
        server.db.now_us = START_TIME_US + self.started.elapsed().as_micros() as i64 - lag;
        server
    }

    /// Sets how far the server's clock is behind virtual time.
    pub fn set_clock_lag(&self, lag: Duration) {
        *self.clock_lag.lock().unwrap() = lag;
    }

    pub fn accept(&self, client_id: &str, events: UnboundedSender<InFlight>) -> Arc<Connection> {
        let channel = format!("wake:{client_id}");
        self.server().db.subscriptions.insert(channel.clone());
        let connection = Arc::new(Connection {
            channel,
            is_up: AtomicBool::new(true),
            socket: AtomicU64::new(0),
            is_closed: AtomicBool::new(false),
            is_to_deposed: AtomicBool::new(false),
            reaches_authority: AtomicBool::new(true),
            loses_reply: AtomicBool::new(false),
            loses_question: AtomicBool::new(false),
            round_trip: Mutex::default(),
            requests: AtomicUsize::new(0),
            checks: AtomicUsize::new(0),
            questions: AtomicUsize::new(0),
            events,
        });
        self.connections.lock().unwrap().push(connection.clone());
        connection
    }

    /// Runs the script, publishes its messages and returns its replies.
    pub fn execute(&self, call: &ScriptCall) -> Result<Vec<String>, OutOfMemory> {
        if self.is_deposed {
            tracing::debug!("an old primary serves a call");
            trace(format_args!("on the old primary:"));
        }
        let mut server = self.server();
        let reply = server.eval(&self.script, &call.keys, &call.argv);
        let (time, ScriptCall { keys, argv }) = (self.started.elapsed(), call);
        trace(format_args!("{time:?} {keys:?} {argv:?} -> {reply:?}"));
        for message in take_messages(&mut server) {
            self.publish(message);
        }
        reply
    }

    /// Runs the epoch script, and delivers its announcement.
    pub fn execute_epoch(&self, argv: &[&str]) -> Result<Vec<String>, OutOfMemory> {
        let mut server = self.server();
        let reply = self.epochs().execute(&mut server, argv);
        trace(format_args!(
            "{:?} epoch {argv:?} -> {reply:?}",
            self.started.elapsed()
        ));
        if !take_messages(&mut server).is_empty() {
            for connection in self.connections().iter().filter(|it| self.serves(it)) {
                connection.send(Incoming::Announcement, self.latency(connection));
            }
        }
        reply
    }

    pub fn execute_fenced(&self, name: &str, argv: &[&str]) -> Result<Vec<String>, OutOfMemory> {
        let call = ScriptCall::fenced(name, argv);
        self.server().eval(FENCED_SCRIPT, &call.keys, &call.argv)
    }

    pub fn inspect(&self, name: &str) -> Option<LockInfo> {
        let call = ScriptCall::inspect(name);
        let lines = self.server().eval(INSPECT_SCRIPT, &call.keys, &call.argv);
        let lines = lines.expect("inspection writes nothing");
        codec::decode_locks(&lines, |_| Some(name.to_owned())).next()
    }

    pub fn has_receipt(&self, request: &Request) -> bool {
        let call = ScriptCall::receipt(request);
        let lines = self.server().eval(HGETALL_SCRIPT, &call.keys, &call.argv);
        codec::is_receipt_of(&lines.expect("HGETALL writes nothing"), request)
    }

    pub fn queue_idle_time(&self, name: &str) -> Option<Duration> {
        let call = ScriptCall::inspect(name);
        let lines = self.server().eval(QUEUE_PTTL_SCRIPT, &call.keys, &call.argv);
        codec::decode_queue_idle_time(&lines.expect("PTTL writes nothing").concat())
    }

    fn publish(&self, Message { channel, payload }: Message) {
        let event = decode_event(&payload);
        for connection in self.connections() {
            if connection.channel == channel && self.serves(&connection) && !self.fault_one_in(50) {
                let mut delay = self.latency(&connection);
                if self.fault_one_in(50) {
                    delay += up_to(12 * SECOND);
                }
                connection.send(Incoming::Message(event.clone()), delay);
            }
        }
    }

    pub fn fault_one_in(&self, count: u32) -> bool {
        self.faults_enabled.load(SeqCst) && one_in(count)
    }

    /// Returns a random one-way network latency.
    pub fn latency(&self, connection: &Connection) -> Duration {
        let jitter = if self.fault_one_in(50) {
            up_to(2 * SECOND)
        } else {
            up_to(4 * MILLI) + MILLI / 10
        };
        *connection.round_trip.lock().unwrap() / 2 + jitter
    }

    pub async fn break_one_connection(&self, outage: Duration) {
        let connection = pick(&self.connections());
        connection.is_up.store(false, SeqCst);
        // The server does not always notice.
        if fastrand::bool() {
            self.server().db.subscriptions.remove(&connection.channel);
        }
        sleep(outage).await;
        self.reconnect(&connection);
    }

    /// Breaks a client's connection. Neither side notices.
    pub fn cut_off(&self, client_id: &str) {
        self.connection(client_id).is_up.store(false, SeqCst);
    }

    /// Breaks a client's connection. Both sides notice.
    pub fn disconnect(&self, connection: &Connection) {
        connection.is_up.store(false, SeqCst);
        self.server().db.subscriptions.remove(&connection.channel);
        connection.send(Incoming::Disconnected, Duration::ZERO);
    }

    /// Moves every client to a new primary, which has all the data, but hides its offsets.
    pub fn fail_over(&self) {
        self.epochs.iter().for_each(Epochs::on_new_server);
        for connection in self.connections() {
            self.reconnect(&connection);
            connection.send(Incoming::FailedOver, Duration::ZERO);
        }
    }

    pub fn replication_info(&self) -> String {
        let link = self.link.lock().unwrap().expect("the node has a replica");
        link.info(self.epochs().server_number())
    }

    pub fn end_link(&self, end: LinkEnd) {
        self.link.lock().unwrap().as_mut().expect("the node has a replica").end = Some(end);
    }

    /// Replaces the server with a replica that has `keys`. The old one stays alive, with every client.
    pub fn promote(&self, keys: Keys) {
        trace(format_args!(
            "{:?} promotion with {keys:?}",
            self.started.elapsed()
        ));
        let link = self.link.lock().unwrap().replace(Link::new());
        let deposed = Self {
            capabilities: self.capabilities,
            epochs: Some(self.epochs().fork()),
            server: Mutex::new(take(&mut *self.server())),
            script: self.script.clone(),
            started: self.started,
            clock_lag: Mutex::new(*self.clock_lag.lock().unwrap()),
            connections: Mutex::new(self.connections()),
            faults_enabled: AtomicBool::new(false),
            stops: Mutex::default(),
            link: Mutex::new(link),
            deposed: Mutex::default(),
            is_deposed: true,
            backoff_threshold: Mutex::new(BACKOFF_THRESHOLD),
        };
        self.connections().iter().for_each(|it| it.is_to_deposed.store(true, SeqCst));
        *self.deposed.lock().unwrap() = Some(Arc::new(deposed));
        self.epochs().on_new_server();
        self.server().db.keys = keys;
    }

    /// Returns the server at the other end of a connection.
    pub fn serving(self: &Arc<Self>, connection: &Connection) -> Arc<Self> {
        let deposed = self.deposed().filter(|_| connection.is_to_deposed.load(SeqCst));
        deposed.unwrap_or_else(|| self.clone())
    }

    pub fn deposed(&self) -> Option<Arc<Self>> {
        self.deposed.lock().unwrap().clone()
    }

    fn serves(&self, connection: &Connection) -> bool {
        connection.is_up() && connection.is_to_deposed.load(SeqCst) == self.is_deposed
    }

    /// Reconnects a client to the current primary.
    pub fn move_to_primary(self: &Arc<Self>, connection: &Connection) {
        self.serving(connection).server().db.subscriptions.remove(&connection.channel);
        let has_moved = connection.is_to_deposed.swap(false, SeqCst);
        self.reconnect(connection);
        if has_moved {
            connection.send(Incoming::FailedOver, Duration::ZERO);
        }
    }

    pub fn leave_old_primary(self: &Arc<Self>, connection: &Connection) {
        if connection.is_to_deposed.load(SeqCst) {
            self.move_to_primary(connection);
        }
    }

    /// Ends a connection for good. The server notices.
    pub fn close(&self, connection: &Connection) {
        connection.is_up.store(false, SeqCst);
        connection.is_closed.store(true, SeqCst);
        self.server().db.subscriptions.remove(&connection.channel);
    }

    pub fn connection(&self, client_id: &str) -> Arc<Connection> {
        let channel = format!("wake:{client_id}");
        let mut connections = self.connections().into_iter();
        connections.find(|it| it.channel == channel).unwrap()
    }

    pub async fn restart_empty(&self, downtime: Duration) {
        for connection in self.connections() {
            connection.is_up.store(false, SeqCst);
        }
        self.server().db.keys.clear();
        sleep(downtime).await;
        for connection in self.connections() {
            self.reconnect(&connection);
        }
    }

    pub fn snapshot(&self) -> Keys {
        self.server().db.keys.clone()
    }

    /// Replaces the server with one that has `keys`. No client notices, or is connected to it yet.
    pub fn replace_server(&self, keys: Keys) {
        trace(format_args!(
            "{:?} restart with {keys:?}",
            self.started.elapsed()
        ));
        for connection in self.connections() {
            connection.is_up.store(false, SeqCst);
        }
        self.epochs().on_new_server();
        let db = &mut self.server().db;
        db.keys = keys;
        db.subscriptions.clear();
    }

    /// Like [`replace_server`](Self::replace_server), but each client notices, and returns after `absence`.
    pub async fn restart(&self, keys: Keys, absence: impl Fn(&Connection) -> Duration) {
        self.replace_server(keys);
        let outage = async |connection: Arc<Connection>| {
            self.disconnect(&connection);
            sleep(absence(&connection)).await;
            self.reconnect(&connection);
        };
        join_all(self.connections().into_iter().map(outage)).await;
    }

    pub fn flush(&self) {
        trace(format_args!("{:?} flush", self.started.elapsed()));
        self.server().db.keys.clear();
    }

    /// Evicts one in `count` of the keys that have an expiry, as a `volatile-*` policy may.
    pub fn evict(&self, count: u32) {
        self.server().db.keys.retain(|key, entry| {
            let is_evicted = entry.expires_at_ms.is_some() && one_in(count);
            if is_evicted {
                tracing::debug!("the server evicts {key}");
                trace(format_args!("{:?} evict {key}", self.started.elapsed()));
            }
            !is_evicted
        });
    }

    /// Stops network faults and restores every connection.
    pub fn heal(&self) {
        self.faults_enabled.store(false, SeqCst);
        for connection in self.connections() {
            self.reconnect(&connection);
        }
    }

    pub fn reconnect(&self, connection: &Connection) {
        if connection.is_closed() {
            return;
        }
        self.server().db.subscriptions.insert(connection.channel.clone());
        connection.is_up.store(true, SeqCst);
        let socket = connection.socket.fetch_add(1, SeqCst) + 1;
        connection.send(Incoming::Connected { socket }, Duration::ZERO);
    }

    fn connections(&self) -> Vec<Arc<Connection>> {
        self.connections.lock().unwrap().clone()
    }
}
