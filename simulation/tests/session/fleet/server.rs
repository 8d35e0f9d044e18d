//! A server that takes time for each call, serves calls in order, and counts its work.

use std::collections::BTreeMap;
use std::mem::take;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use simulation::START_TIME_US;
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep_until};

use super::CLIENT_PREFIX;
use super::numbering::Numbering;
use crate::protocol::Event;
use crate::scripts::{ScriptCall, decode_event, take_messages};
use crate::trace;

/// The size of a word that names a client, such as a ticket. Its real length varies between runs,
/// because it includes counters that all tests of the process share.
const TICKET_BYTES: usize = 48;

/// The time of a call is the sum of these parts.
#[derive(Clone, Copy, Debug)]
pub struct Speed {
    pub per_call: Duration,
    pub per_request: Duration,
    pub per_field: Duration,
}

impl Speed {
    /// About that of Redis on a slow core.
    pub const REDIS: Self = Self {
        per_call: Duration::from_micros(100),
        per_request: Duration::from_micros(10),
        per_field: Duration::from_micros(6),
    };
}

/// The work of the server. Health checks are free.
#[derive(Clone, Copy, Default, Debug)]
pub struct Usage {
    pub calls: usize,
    pub requests: usize,
    /// Includes published messages.
    pub reply_bytes: usize,
    pub fields_read: usize,
    pub busy: Duration,
}

pub enum Command {
    HealthCheck,
    Eval {
        script: &'static str,
        call: ScriptCall,
    },
}

pub struct Call {
    pub command: Command,
    pub socket: Socket,
    pub reply_to: oneshot::Sender<Vec<String>>,
}

/// The server's end of a connection.
pub type Socket = UnboundedSender<Timed<Output>>;

pub enum Output {
    Reply {
        lines: Vec<String>,
        to: oneshot::Sender<Vec<String>>,
    },
    Event(Event),
}

/// An item, and when it was sent.
pub struct Timed<T> {
    pub at: Instant,
    pub item: T,
}

impl<T> Timed<T> {
    pub fn now(item: T) -> Self {
        let at = Instant::now();
        Self { at, item }
    }
}

#[derive(Clone)]
pub struct Server {
    state: Arc<Mutex<State>>,
    queue: UnboundedSender<Timed<Call>>,
}

struct State {
    redis: simulation::server::Server,
    numbering: Numbering,
    speed: Speed,
    started: Instant,
    busy_until: Instant,
    subscribers: BTreeMap<String, Socket>,
    usage: Usage,
}

impl Server {
    pub fn start() -> Self {
        let state = Arc::new(Mutex::new(State {
            redis: Default::default(),
            numbering: Numbering::default(),
            speed: Speed::REDIS,
            started: Instant::now(),
            busy_until: Instant::now(),
            subscribers: BTreeMap::new(),
            usage: Usage::default(),
        }));
        let (queue, calls) = unbounded_channel();
        let server = Self { state, queue };
        tokio::spawn(server.clone().serve(calls));
        server
    }

    pub fn set_speed(&self, speed: Speed) {
        self.state().speed = speed;
    }

    /// Serves nothing for a while. The connections stay open.
    pub fn stall(&self, length: Duration) {
        let mut state = self.state();
        state.busy_until = state.busy_until.max(Instant::now()) + length;
    }

    /// Returns the work since the last call of this method.
    pub fn take_usage(&self) -> Usage {
        take(&mut self.state().usage)
    }

    pub(super) fn subscribe(&self, channel: &str, socket: Socket) {
        let mut state = self.state();
        state.redis.db.subscriptions.insert(channel.to_owned());
        state.subscribers.insert(channel.to_owned(), socket);
    }

    pub(super) fn unsubscribe(&self, channel: &str) {
        let mut state = self.state();
        state.redis.db.subscriptions.remove(channel);
        state.subscribers.remove(channel);
    }

    pub(super) fn receive(&self, call: Call) {
        let _ = self.queue.send(Timed::now(call));
    }

    async fn serve(self, mut calls: UnboundedReceiver<Timed<Call>>) {
        while let Some(call) = calls.recv().await {
            let free_at = || self.state().free_at();
            while Instant::now() < free_at() {
                sleep_until(free_at()).await;
            }
            if !call.item.socket.is_closed() {
                self.state().execute(call);
            }
        }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap()
    }
}

impl State {
    /// Rounds down, because timers round up to a millisecond, and most calls take far less.
    fn free_at(&self) -> Instant {
        self.started + Duration::from_millis((self.busy_until - self.started).as_millis() as u64)
    }

    fn execute(&mut self, Timed { at, item: call }: Timed<Call>) {
        self.busy_until = self.busy_until.max(at);
        let lines = match call.command {
            Command::HealthCheck => Vec::new(),
            Command::Eval { script, call } => self.eval(script, call),
        };
        let at = self.free_at();
        for mut message in take_messages(&mut self.redis) {
            if let Some(socket) = self.subscribers.get(&message.channel) {
                self.usage.reply_bytes += size(&message.payload);
                self.numbering.restore(&mut message.payload);
                let item = Output::Event(decode_event(&message.payload));
                let _ = socket.send(Timed { at, item });
            }
        }
        let item = Output::Reply {
            lines,
            to: call.reply_to,
        };
        let _ = call.socket.send(Timed { at, item });
    }

    fn eval(&mut self, script: &str, ScriptCall { keys, mut argv }: ScriptCall) -> Vec<String> {
        argv.iter_mut().for_each(|argument| self.numbering.replace(argument));
        let time = self.busy_until - self.started;
        self.redis.db.now_us = START_TIME_US + time.as_micros() as i64;
        let mut lines = self.redis.eval(script, &keys, &argv).expect("the server is never full");
        trace(format_args!("{time:?} {keys:?} {argv:?} -> {lines:?}"));

        // A request names a hash, and usually a queue.
        let (requests, fields) = (keys.len().div_ceil(2), self.redis.db.fields_read);
        let busy = self.speed.per_call
            + self.speed.per_request * requests as u32
            + self.speed.per_field * fields as u32;
        self.busy_until += busy;
        self.usage.busy += busy;
        self.usage.calls += 1;
        self.usage.requests += requests;
        self.usage.fields_read += fields;
        self.usage.reply_bytes += lines.iter().map(|line| size(line)).sum::<usize>();
        lines.iter_mut().for_each(|line| self.numbering.restore(line));
        lines
    }
}

fn size(line: &str) -> usize {
    let of_word = |word: &str| match word.contains(CLIENT_PREFIX) {
        true => TICKET_BYTES,
        false => word.len(),
    };
    line.split(' ').map(|word| of_word(word) + 1).sum()
}
