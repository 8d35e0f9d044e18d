//! One history: a few processes compete for one lock while faults are injected.
//!
//! All randomness comes from the seed, and simultaneous events run in scheduling order, so a
//! history replays exactly. Start at [`History::run`]. `workload` drives the tasks, `network`
//! connects them to the server, and `faults` disrupts both.

use std::collections::BTreeMap;
use std::fmt;
use std::mem::take;

use fastrand::Rng;
use simulation::database::Entry;
use simulation::server::Server;
use simulation::{ALL_PERMITS, START_TIME_US};

use crate::checker::{Checker, Hold};
use crate::client::{Call, Client, ClientBug, Notification, TaskId, TicketId};
use crate::scenario::{Faults, LockKind, Scenario};
use crate::{MILLI, Micros, SECOND};
use process::{ConnectionId, ConnectionKind, Process, ProcessId};
use workload::{Task, Worker, WorkerId};

mod faults;
mod network;
mod process;
mod workload;

const TIME_LIMIT: Micros = 1000 * SECOND;
/// Lets pending releases complete after the last worker has finished.
const SETTLE_TIME: Micros = 5 * SECOND;
const TICK_INTERVAL: Micros = 100 * MILLI;

enum Event {
    Call(ConnectionId, Call),
    Reply(ConnectionId, Call, String),
    Message(ConnectionId, String),
    Reconnect(ConnectionKind),
    Tick,
    Poll(TicketId),
    Step(WorkerId),
    Cancel(TaskId),
    Fault,
}

#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct EventKey {
    time: Micros,
    sequence: u64,
    process: ProcessId,
}

pub struct History<'a> {
    script: &'a str,
    kind: LockKind,
    faults: Faults,
    lease: Micros,
    limit: i64,
    is_traced: bool,
    rng: Rng,
    checker: Checker,
    now: Micros,
    events: BTreeMap<EventKey, Event>,
    last_sequence: u64,
    server: Server,
    server_clock_offset: Micros,
    /// The stale data that a failover restores.
    replica: BTreeMap<String, Entry>,
    processes: Vec<Process>,
    workers: Vec<Worker>,
    tasks: Vec<Task>,
}

impl<'a> History<'a> {
    pub fn new(script: &'a str, bug: Option<ClientBug>, seed: u64) -> Self {
        let Scenario { kind, faults } = Scenario::for_seed(seed);
        let mut rng = Rng::with_seed(seed);
        let lease = [2, 6, 30][rng.usize(..3)] * SECOND;
        let limit = match kind {
            LockKind::Semaphore => rng.i64(1..5),
            _ => ALL_PERMITS,
        };
        let mut processes: Vec<_> = (0..4)
            .map(|id| Process::new(Client::new(format!("c{id}"), lease, bug), &mut rng))
            .collect();
        processes.truncate(rng.usize(2..5));
        let mut server = Server::default();
        // Independent of the scenario, which follows the lowest bits of the seed.
        server.db.has_integer_time = seed.count_ones() % 2 == 1;
        Self {
            script,
            kind,
            faults,
            lease,
            limit,
            is_traced: false,
            rng,
            checker: Checker::new(limit, lease, faults),
            now: 0,
            events: BTreeMap::new(),
            last_sequence: 0,
            server,
            server_clock_offset: START_TIME_US,
            replica: BTreeMap::new(),
            processes,
            workers: Vec::new(),
            tasks: Vec::new(),
        }
    }

    /// Prints every step.
    pub fn traced(mut self) -> Self {
        self.is_traced = true;
        self
    }

    /// Runs the history, and returns the first violation as an error.
    pub fn run(mut self) -> Result<(), String> {
        self.trace(format_args!(
            "{:?} lock, faults: {:?}, lease: {} s, permits: {}",
            self.kind,
            self.faults,
            self.lease / SECOND,
            self.limit
        ));
        for id in 0..self.processes.len() {
            self.subscribe(id);
            self.schedule(0, id, Event::Tick);
            self.spawn_workers(id);
        }
        self.schedule_faults();

        let mut stop_at = None;
        while let Some((key, event)) = self.events.pop_first()
            && key.time < stop_at.unwrap_or(TIME_LIMIT)
            && self.checker.violation.is_none()
        {
            self.now = key.time;
            self.dispatch(key.process, event);
            self.check_holds();
            if self.workers.iter().all(Worker::is_finished) {
                stop_at.get_or_insert(self.now + SETTLE_TIME);
            }
        }
        self.checker.finish(stop_at.is_some())
    }

    fn dispatch(&mut self, id: ProcessId, event: Event) {
        let process = &self.processes[id];
        match event {
            // These two happen outside the process, so its state does not matter.
            Event::Call(connection, call) => self.deliver_call(id, connection, call),
            Event::Fault => self.inject_fault(id),
            _ if process.has_crashed => {}
            _ if process.paused_until > self.now => {
                self.schedule(process.paused_until - self.now, id, event)
            }
            Event::Reply(connection, call, reply)
                if process.commands.current() == Some(connection) =>
            {
                self.trace(format_args!(
                    "c{id} receives {reply:?} for {} {}",
                    call.operation, call.ticket
                ));
                self.with_client(id, |client, now| client.handle_reply(now, &call, &reply));
            }
            Event::Message(connection, message) if process.pubsub.current() == Some(connection) => {
                self.trace(format_args!("c{id} receives message {message:?}"));
                self.with_client(id, |client, now| client.handle_message(now, &message));
            }
            Event::Reconnect(kind) => {
                self.processes[id].connection(kind).reopen();
                self.subscribe(id);
                self.with_client(id, Client::resync);
            }
            Event::Tick => {
                self.schedule(TICK_INTERVAL, id, Event::Tick);
                self.with_client(id, Client::tick);
            }
            Event::Poll(ticket) => {
                self.with_client(id, |client, now| client.admit_tasks(now, ticket))
            }
            Event::Step(worker) => self.step_worker(worker),
            Event::Cancel(task) if self.tasks[task].is_waiting => self.release(task, None),
            Event::Reply(..) | Event::Message(..) | Event::Cancel(_) => {}
        }
    }

    /// Calls a client with its local time, then processes its output.
    fn with_client(&mut self, id: ProcessId, action: impl FnOnce(&mut Client, Micros)) {
        let local_time = self.processes[id].local_time(self.now);
        let client = &mut self.processes[id].client;
        action(client, local_time);
        let notifications = take(&mut client.notifications);
        for call in take(&mut client.outbox) {
            self.send_call(id, call);
        }
        for notification in notifications {
            match notification {
                Notification::Granted(ticket) => {
                    // Occasionally the waiting future is not polled for a long time.
                    let is_starved = self.faults.has_crashes() && self.chance(3);
                    let delay = if is_starved {
                        self.random_delay(&[9 * SECOND])
                    } else {
                        0
                    };
                    self.schedule(delay, id, Event::Poll(ticket));
                }
                Notification::Acquired { task, token } => self.on_acquired(task, token),
                Notification::Rejected(task) => self.finish_task(task),
                Notification::Lost => {
                    self.trace(format_args!("c{id} loses a hold"));
                    self.checker.on_lost();
                }
            }
        }
    }

    fn check_holds(&mut self) {
        let holds = self
            .processes
            .iter()
            .filter(|process| !process.has_crashed)
            .flat_map(|process| process.client.active_holds(process.local_time(self.now)))
            .map(|(ticket, request)| {
                Hold::new(&ticket, request.owner.unwrap_or_default(), request.permits)
            });
        let waiting_for = self
            .workers
            .iter()
            .filter_map(|worker| Some(&self.tasks[*worker.tasks.last()?]))
            .filter(|task| task.is_waiting && task.request.waits)
            .filter(|task| self.processes[task.process].is_healthy(self.now))
            .map(|task| task.request.permits);
        self.checker.check_holds(self.now, holds.collect(), waiting_for.max());
    }

    fn schedule(&mut self, delay: Micros, process: ProcessId, event: Event) {
        self.last_sequence += 1;
        let key = EventKey {
            time: self.now + delay,
            sequence: self.last_sequence,
            process,
        };
        self.events.insert(key, event);
    }

    /// Picks one of the upper bounds and then a delay below it, to cover several time scales.
    fn random_delay(&mut self, bounds: &[Micros]) -> Micros {
        let bound = bounds[self.rng.usize(..bounds.len())];
        self.rng.i64(0..=bound)
    }

    fn chance(&mut self, percent: u32) -> bool {
        self.rng.u32(..100) < percent
    }

    fn trace(&self, message: fmt::Arguments) {
        if self.is_traced {
            println!("{:>12.3} ms  {message}", self.now as f64 / 1e3);
        }
    }
}
