//! One simulated server, with the server side of its connections.

use std::mem::take;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use simulation::START_TIME_US;
use simulation::database::Message;
use simulation::server::Server;
use tokio::sync::mpsc::UnboundedSender;
use tokio::time::{Instant, sleep};

use crate::protocol::{Event, LockInfo, codec};
use crate::{MILLI, SECOND, one_in, pick, trace, up_to};

const INSPECT_SCRIPT: &str = include_str!("../../../lua/inspect.v2.lua");

pub struct Node {
    server: Mutex<Server>,
    script: String,
    started: Instant,
    connections: Mutex<Vec<Arc<Connection>>>,
    faults_enabled: AtomicBool,
}

#[derive(Clone)]
pub struct ScriptCall {
    pub keys: Vec<String>,
    pub argv: Vec<String>,
}

pub struct EventInFlight {
    pub arrives_at: Instant,
    pub event: Event,
}

pub struct Connection {
    channel: String,
    is_up: AtomicBool,
    events: UnboundedSender<EventInFlight>,
}

impl Connection {
    pub fn is_up(&self) -> bool {
        self.is_up.load(SeqCst)
    }

    fn send(&self, event: Event, delay: Duration) {
        let arrives_at = Instant::now() + delay;
        let _ = self.events.send(EventInFlight { arrives_at, event });
    }
}

impl Node {
    pub fn new(script: &str) -> Arc<Self> {
        Arc::new(Self {
            server: Mutex::default(),
            script: script.to_owned(),
            started: Instant::now(),
            connections: Mutex::default(),
            faults_enabled: AtomicBool::new(true),
        })
    }

    /// Returns the server, with its clock advanced to the current virtual time.
    pub fn server(&self) -> MutexGuard<'_, Server> {
        let mut server = self.server.lock().unwrap();
        server.db.now_us = START_TIME_US + self.started.elapsed().as_micros() as i64;
        server
    }

    pub fn accept(
        &self,
        client_id: &str,
        events: UnboundedSender<EventInFlight>,
    ) -> Arc<Connection> {
        let channel = format!("wake:{client_id}");
        self.server().db.subscriptions.insert(channel.clone());
        let connection = Arc::new(Connection {
            channel,
            is_up: AtomicBool::new(true),
            events,
        });
        self.connections.lock().unwrap().push(connection.clone());
        connection
    }

    /// Runs the script, publishes its messages and returns its replies.
    pub fn execute(&self, call: &ScriptCall) -> Vec<String> {
        let mut server = self.server();
        let reply = server.eval(&self.script, &call.keys, &call.argv);
        let (time, ScriptCall { keys, argv }) = (self.started.elapsed(), call);
        trace(format_args!("{time:?} {keys:?} {argv:?} -> {reply:?}"));
        for message in take(&mut server.db.published) {
            self.publish(message);
        }
        reply.expect("memory is unlimited")
    }

    pub fn inspect(&self, name: &str) -> Option<LockInfo> {
        let keys = [format!("{{{name}}}"), format!("{{{name}}}:queue")];
        let lines = self.server().eval(INSPECT_SCRIPT, &keys, &[""; 0]);
        let lines = lines.expect("memory is unlimited");
        codec::decode_locks(&lines, |_| Some(name.to_owned())).next()
    }

    fn publish(&self, Message { channel, payload }: Message) {
        let lock_name = |key: &str| Some(key.trim_matches(['{', '}']).to_owned());
        let event = codec::decode_event(&payload, lock_name).expect(&payload);
        for connection in self.connections() {
            if connection.channel == channel && connection.is_up() && !self.fault_one_in(50) {
                let mut delay = self.latency();
                if self.fault_one_in(50) {
                    delay += up_to(12 * SECOND);
                }
                connection.send(event.clone(), delay);
            }
        }
    }

    pub fn fault_one_in(&self, count: u32) -> bool {
        self.faults_enabled.load(SeqCst) && one_in(count)
    }

    /// Returns a random one-way network latency.
    pub fn latency(&self) -> Duration {
        if self.fault_one_in(50) {
            up_to(2 * SECOND)
        } else {
            up_to(4 * MILLI) + MILLI / 10
        }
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

    /// Breaks a client's connection for good. Neither side notices.
    pub fn cut_off(&self, client_id: &str) {
        for connection in self.connections() {
            if connection.channel == format!("wake:{client_id}") {
                connection.is_up.store(false, SeqCst);
            }
        }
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

    /// Stops network faults and restores every connection.
    pub fn heal(&self) {
        self.faults_enabled.store(false, SeqCst);
        for connection in self.connections() {
            self.reconnect(&connection);
        }
    }

    fn reconnect(&self, connection: &Connection) {
        self.server()
            .db
            .subscriptions
            .insert(connection.channel.clone());
        connection.is_up.store(true, SeqCst);
        connection.send(Event::Reconnected, Duration::ZERO);
    }

    fn connections(&self) -> Vec<Arc<Connection>> {
        self.connections.lock().unwrap().clone()
    }
}
