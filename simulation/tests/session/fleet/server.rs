//! A server that takes time for each call, serves calls in order, and counts its work.

use std::collections::BTreeMap;
use std::mem::take;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use simulation::START_TIME_US;
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep, sleep_until};

use super::CLIENT_PREFIX;
use super::numbering::Numbering;
use crate::protocol::Event;
use crate::scripts::{ScriptCall, decode_event, take_messages};
use crate::trace;
use crate::uneven::{Delay, Pauses, QUOTA_PERIOD};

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

    /// A request in a call of its own takes about `time`.
    pub fn with_unbatched(time: Duration) -> Self {
        Self {
            per_call: time * 3 / 10,
            per_request: time * 6 / 10,
            per_field: time / 50,
        }
    }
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
    /// The slow command of another application.
    Pause(Duration),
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
    delay: Delay,
    /// The start of the quota's current period, and how much of its budget is spent.
    period_start: Instant,
    spent: Duration,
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
            delay: Delay::Even,
            period_start: Instant::now(),
            spent: Duration::ZERO,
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

    /// Makes the delay uneven from now on. A quota leaves the average speed as it is: the server is
    /// faster while it runs.
    pub fn set_delay(&self, delay: Delay) {
        self.state().delay = delay;
        if let Delay::Pauses(longest) = delay {
            tokio::spawn(self.clone().send_pauses(Pauses::new(), longest));
        }
    }

    async fn send_pauses(self, mut pauses: Pauses, longest: Duration) {
        let (socket, mut replies) = unbounded_channel();
        while self.state().delay == Delay::Pauses(longest) {
            self.receive(Call {
                command: Command::Pause(pauses.next(longest)),
                socket: socket.clone(),
                reply_to: oneshot::channel().0,
            });
            let Some(reply) = replies.recv().await else {
                return;
            };
            sleep_until(reply.at).await;
            if !pauses.gap.is_zero() {
                sleep(pauses.gap).await;
            }
        }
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
            Command::Pause(length) => {
                self.busy_until += length;
                Vec::new()
            }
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

        // A request names a hash, and usually a queue. Reading a receipt counts as one too.
        let lock_keys = keys.iter().filter(|key| !key.contains("}:done:")).count();
        let (requests, fields) = (lock_keys.div_ceil(2).max(1), self.redis.db.fields_read);
        let busy = self.speed.per_call
            + self.speed.per_request * requests as u32
            + self.speed.per_field * fields as u32;
        self.work_for(busy);
        self.usage.busy += busy;
        self.usage.calls += 1;
        self.usage.requests += requests;
        self.usage.fields_read += fields;
        self.usage.reply_bytes += lines.iter().map(|line| size(line)).sum::<usize>();
        lines.iter_mut().for_each(|line| self.numbering.restore(line));
        lines
    }

    /// Advances `busy_until` by work that takes `length` on average.
    fn work_for(&mut self, length: Duration) {
        let Delay::Quota(budget) = self.delay else {
            return self.busy_until += length;
        };
        let mut remaining = length.mul_f64(budget.div_duration_f64(QUOTA_PERIOD));
        while !remaining.is_zero() {
            if self.spent == budget {
                self.busy_until = self.busy_until.max(self.period_start + QUOTA_PERIOD);
            }
            while self.busy_until >= self.period_start + QUOTA_PERIOD {
                (self.period_start, self.spent) =
                    (self.period_start + QUOTA_PERIOD, Duration::ZERO);
            }
            let slice = remaining.min(budget - self.spent);
            self.busy_until += slice;
            self.spent += slice;
            remaining -= slice;
        }
    }
}

fn size(line: &str) -> usize {
    let of_word = |word: &str| match word.contains(CLIENT_PREFIX) {
        true => TICKET_BYTES,
        false => word.len(),
    };
    line.split(' ').map(|word| of_word(word) + 1).sum()
}
