//! The servers and clients that a program runs on, and the faults that it can cause.

use std::future::poll_fn;
use std::pin::pin;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use futures_util::future::BoxFuture;
use tokio::time::{Instant, sleep, sleep_until, timeout};

use super::losses::Aftermath;
use super::observer::{Observer, Property};
use super::program::{CLIENTS, Fault, KEYS, Mode, Program};
use super::signal::Signal;
use crate::cache::{Cache, Cached};
use crate::engine::{IdlePolicy, LockTable, MIN_WINDOW, Session, SessionConfig, cache_timing};
use crate::node::{CLUSTER, Node, SENTINEL};
use crate::{SECOND, shards, transport};

pub const UNAVAILABLE_AFTER: Duration = Duration::from_secs(4);

pub struct World {
    /// One for each shard.
    pub nodes: Vec<Arc<Node>>,
    /// Those that a fault of the network or the server affects.
    pub faulty_nodes: Vec<Arc<Node>>,
    pub clients: Vec<Process>,
    pub mode: Mode,
    pub lease: Duration,
    /// The program's fault, if it has one.
    pub fault: Option<Fault>,
    cache_capacity: usize,
    pub cache_weight: Option<u64>,
    pub cache_lease: Option<Duration>,
    observer: Mutex<Observer>,
    pub aftermath: Mutex<Aftermath>,
    pub parked: Mutex<Vec<BoxFuture<'static, ()>>>,
    /// Ends the work that hangs.
    pub is_over: Arc<Signal<bool>>,
}

pub struct Process {
    pub id: String,
    pub table: Arc<LockTable>,
    pub caches: Mutex<Caches>,
    pub state: Signal<State>,
}

#[derive(Clone)]
pub struct Caches {
    pub keyed: Cache<u64>,
    pub single: [Cached<u64>; KEYS.len()],
    /// The keys for which `keyed` is running a refresh.
    pub refreshing: Arc<Mutex<Vec<String>>>,
}

#[derive(Clone, Copy, Default)]
pub struct State {
    pub is_killed: bool,
    pub paused_until: Option<Instant>,
    pub close_called_at: Option<Instant>,
    /// The client was killed, paused, cut off or closed, so its holds may be left to expire.
    pub is_impaired: bool,
    pub disconnect: Option<Outage>,
    /// The latest time without a server, whether or not the client has noticed it.
    pub outage: Option<Outage>,
}

#[derive(Clone, Copy)]
pub struct Outage {
    pub start: Instant,
    pub end: Instant,
}

impl State {
    /// An outage that overlaps the previous one extends it.
    pub fn begin_outage(&mut self, length: Duration) {
        let now = Instant::now();
        let previous = self.outage.filter(|previous| previous.end >= now);
        self.outage = Some(Outage {
            start: previous.map_or(now, |it| it.start),
            end: previous.map_or(now, |it| it.end).max(now + length),
        });
    }
}

impl Caches {
    fn new(
        table: &Arc<LockTable>,
        capacity: usize,
        weight: Option<u64>,
        lease: Option<Duration>,
    ) -> Self {
        let mut keyed = Cache::new(table.clone(), "c".to_owned(), capacity);
        if let Some(limit) = weight {
            // From 1 to 5, so that a write can make a value too heavy, or light enough.
            keyed = keyed.max_weight(limit, |key, value: &u64| {
                1 + (u32::from(key.as_bytes()[0]) + *value as u32) % 5
            });
        }
        let mut single = KEYS.map(|name| Cached::new(table.entry(name.to_owned())));
        if let Some(lease) = lease {
            keyed = keyed.lease(lease);
            single = single.map(|cached| cached.lease(lease));
        }
        Self {
            keyed,
            single,
            refreshing: Arc::default(),
        }
    }
}

impl World {
    pub fn new(program: &Program, fault: Option<Fault>) -> Arc<Self> {
        let setup = if program.shards > 1 {
            CLUSTER
        } else {
            SENTINEL
        };
        let start_node = |_| Node::with_epochs(setup.capabilities(), program.hosting);
        let nodes = Vec::from_iter((0..program.shards).map(start_node));
        for node in &nodes {
            node.set_delay(program.delay);
            *node.backoff_threshold.lock().unwrap() = program.backoff_threshold;
        }
        let connect = |index: usize| {
            let id = format!("c{index}");
            let config = SessionConfig {
                client_id: id.clone(),
                namespace: None,
                lease: program.lease,
                unavailable_after: UNAVAILABLE_AFTER,
                min_cache_window: MIN_WINDOW,
            };
            let idle_policy = match program.keeps_free {
                true => IdlePolicy::Retain,
                false => IdlePolicy::Release,
            };
            let handles = nodes.iter().map(|node| transport::open(node, &id)).collect();
            let session = Session::start(shards::open(handles), config);
            for node in &nodes {
                *node.connection(&id).round_trip.lock().unwrap() = program.round_trips[index];
            }
            let table = LockTable::new(session, idle_policy);
            let caches = Caches::new(
                &table,
                program.cache_capacity,
                program.cache_weight,
                program.cache_lease,
            );
            Process {
                id,
                caches: Mutex::new(caches),
                table,
                state: Signal::default(),
            }
        };
        Arc::new(Self {
            clients: (0..CLIENTS).map(connect).collect(),
            faulty_nodes: program.faulty_shard.map_or(&nodes[..], |it| &nodes[it..=it]).to_vec(),
            nodes,
            mode: program.mode,
            lease: program.lease,
            cache_lease: program.cache_lease,
            fault,
            cache_capacity: program.cache_capacity,
            cache_weight: program.cache_weight,
            observer: Mutex::new(Observer::new()),
            aftermath: Mutex::default(),
            parked: Mutex::default(),
            is_over: Arc::default(),
        })
    }

    pub fn observer(&self) -> MutexGuard<'_, Observer> {
        self.observer.lock().unwrap()
    }

    pub fn state(&self, client: usize) -> State {
        self.clients[client].state.get()
    }

    /// Returns whether an outage may have ended the lease of a cache of `client` since `time`.
    ///
    /// That lease is renewed after each third, so at least half of it is left when an outage begins.
    /// A load continues within another half once the outage has ended.
    pub fn has_outlasted_cache_lease(&self, client: usize, time: Instant) -> bool {
        let half = self.cache_lease.unwrap_or(cache_timing::default_lease(self.lease)) / 2;
        self.state(client).outage.is_some_and(|Outage { start, end }| {
            end.min(Instant::now()) - start >= half && time <= end + half
        })
    }

    pub fn drop_caches(&self, client: usize) {
        let Process { table, caches, .. } = &self.clients[client];
        *caches.lock().unwrap() = Caches::new(
            table,
            self.cache_capacity,
            self.cache_weight,
            self.cache_lease,
        );
    }

    /// Runs application code of `client`. Returns `None` if that client is killed.
    pub async fn run_in<F: Future>(&self, client: usize, work: F) -> Option<F::Output> {
        let state = &self.clients[client].state;
        let mut work = pin!(work);
        loop {
            let (changed, current) = (state.changed.notified(), state.get());
            if current.is_killed {
                return None;
            }
            if let Some(until) = current.paused_until {
                sleep_until(until).await;
            }
            tokio::select! {
                biased;
                () = changed => {}
                output = poll_fn(|cx| work.as_mut().poll(cx)) => return Some(output),
            }
        }
    }

    pub fn kill(&self, client: usize) {
        self.impair(client, |state| state.is_killed = true);
        for node in &self.nodes {
            node.close(&node.connection(&self.clients[client].id));
        }
    }

    pub fn pause(&self, client: usize, length: Duration) {
        let until = Instant::now() + length;
        self.impair(client, |state| state.paused_until = Some(until));
        self.cut_off(client, self.nodes.clone(), length);
    }

    pub fn partition(&self, client: usize, length: Duration) {
        self.impair(client, |state| state.begin_outage(length));
        self.cut_off(client, self.faulty_nodes.clone(), length);
    }

    pub fn lose_reply(&self, client: usize) {
        for node in &self.faulty_nodes {
            node.connection(&self.clients[client].id).loses_reply.store(true, SeqCst);
        }
    }

    fn cut_off(&self, client: usize, nodes: Vec<Arc<Node>>, length: Duration) {
        for node in nodes {
            let id = self.clients[client].id.clone();
            node.cut_off(&id);
            self.after(length, move || node.reconnect(&node.connection(&id)));
        }
    }

    /// Returns whether a fault of the network or the server affects the lock `name`.
    pub fn is_faulty(&self, name: &str) -> bool {
        let node = &self.nodes[shards::shard_of(name, self.nodes.len())];
        self.faulty_nodes.iter().any(|faulty| Arc::ptr_eq(faulty, node))
    }

    pub fn disconnect(&self, client: usize, length: Duration) {
        let (start, end) = (Instant::now(), Instant::now() + length);
        self.impair(client, |state| {
            state.disconnect = Some(Outage { start, end });
            state.begin_outage(length);
        });
        for node in self.faulty_nodes.clone() {
            let connection = node.connection(&self.clients[client].id);
            node.disconnect(&connection);
            self.after(length, move || node.reconnect(&connection));
        }
    }

    pub fn fail_over(&self, length: Duration) {
        self.aftermath.lock().unwrap().may_close_gate = true;
        for node in self.faulty_nodes.clone() {
            for (client, Process { id, .. }) in self.clients.iter().enumerate() {
                self.impair(client, |state| state.begin_outage(length));
                node.disconnect(&node.connection(id));
            }
            self.after(length, move || node.fail_over());
        }
    }

    pub fn fill_server(&self, length: Duration) {
        for node in self.faulty_nodes.clone() {
            node.server().db.is_full = true;
            self.after(length, move || node.server().db.is_full = false);
        }
    }

    /// Closes the client from another task, as a signal handler would.
    pub fn start_closing(self: &Arc<Self>, client: usize) {
        let world = self.clone();
        tokio::spawn(async move { world.close(client).await });
    }

    pub async fn close(&self, client: usize) {
        let now = Instant::now();
        self.impair(client, |state| _ = state.close_called_at.get_or_insert(now));
        let close = self.clients[client].table.session.close();
        let is_closed = timeout(2 * UNAVAILABLE_AFTER + SECOND, close).await.is_ok();
        let detail = || "close exceeded its bound".to_owned();
        self.observer().check(Property::TasksFinish, is_closed, detail);
    }

    fn impair(&self, client: usize, change: impl FnOnce(&mut State)) {
        self.clients[client].state.update(|state| {
            state.is_impaired = true;
            change(state);
        });
    }

    /// Ends a fault after `length`, or when the program is over.
    pub fn after(&self, length: Duration, end_fault: impl FnOnce() + Send + 'static) {
        let is_over = self.is_over.clone();
        tokio::spawn(async move {
            tokio::select! {
                biased;
                () = sleep(length) => {}
                () = is_over.raised() => {}
            }
            end_fault();
        });
    }
}
