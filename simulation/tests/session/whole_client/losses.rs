//! Programs whose server loses data, and the faults that cause that.
//!
//! Every client reaches the new server within the gate, so all properties have to hold. A client that is
//! away only briefly counts as healthy: it may lose no lock, and only an impatient acquire may fail.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use simulation::database::Keys;
use tokio::time::sleep;

use super::generator::{self, duration, insert_fault, once, sleep_for, write};
use super::program::{
    Action, CLIENTS, Fault, Form, JOB, KEYS, LockStep, Lookup, NAMES, POOL_SIZE, Program, Step,
    Style, Task,
};
use super::world::World;
use crate::epochs::Hosting;
use crate::node::Node;
use crate::protocol::Kind;
use crate::protocol::timing::GATE;
use crate::{MILLI, one_in, pick, up_to};

pub const PROGRAMS: u64 = 300;

/// The branches that these programs have to reach.
pub const BRANCHES: [&str; 12] = [
    "an epoch has a brief wait",
    "an epoch has a full wait",
    "the gate holds a request back",
    "the gate drops a message",
    "the lock script refuses a request",
    "a reclaim finds its hold",
    "a reclaim finds no hold",
    "a reclaim finds only other holds",
    "a record is written at a closed gate",
    "a snapshot revives a ticket",
    "the server evicts epoch",
    "the server evicts {",
];

/// A longer outage can end the shortest lease that a hold in use may have.
const HARMLESS_OUTAGE: Duration = Duration::from_millis(500);
/// How long the health check takes to notice a silent server.
const NOTICE_TIME: Duration = Duration::from_millis(2100);
const EVICTION_INTERVAL: Duration = Duration::from_millis(30);

#[derive(Clone, Copy, PartialEq, Debug)]
pub struct Loss {
    /// From the step until the loss. The program goes on meanwhile.
    after: Duration,
    cause: Cause,
}

#[derive(Clone, Copy, PartialEq, Debug)]
enum Cause {
    Restart(Restart),
    Flush,
    /// For this long, any key with an expiry may vanish.
    Eviction(Duration),
}

#[derive(Clone, Copy, PartialEq, Debug)]
struct Restart {
    /// The new server has the data of the time of the step, instead of none.
    has_snapshot: bool,
    /// No socket closes, as when a machine is replaced.
    is_silent: bool,
    downtime: Duration,
    /// The clients return within this time after that.
    spread: Duration,
}

/// What the losses so far allow.
#[derive(Default)]
pub struct Aftermath {
    pub may_close_gate: bool,
    pub has_promotion: bool,
    /// No client restores the record of `call_once` after a flush.
    pub may_lack_record: bool,
    /// The tickets that a snapshot has brought back after their release. They stay until they expire, or
    /// are in somebody's way.
    revived: BTreeSet<String>,
    /// The tickets that a replica had at its promotion.
    promoted: BTreeSet<String>,
}

impl Loss {
    fn random() -> Self {
        let restart = |has_snapshot| {
            let is_brief = !one_in(3);
            Cause::Restart(Restart {
                has_snapshot,
                is_silent: one_in(3),
                downtime: duration(if is_brief { &[10, 200] } else { &[200, 8000] }),
                spread: duration(if is_brief { &[10, 250] } else { &[3500] }),
            })
        };
        Self {
            after: duration(&[0, 10, 100, 500, 3000]),
            cause: match fastrand::u8(..8) {
                0 | 1 => restart(false),
                2..5 => restart(true),
                5 | 6 => Cause::Flush,
                _ => Cause::Eviction(duration(&[100, 3000])),
            },
        }
    }

    /// Returns for how long it can keep a healthy task waiting, apart from the holds that it revives.
    pub fn longest_delay(self) -> Duration {
        match self.cause {
            Cause::Restart(restart) => restart.downtime + GATE,
            Cause::Flush => GATE,
            Cause::Eviction(length) => length + GATE,
        }
    }
}

/// Returns random tasks with these faults, and further tasks that would notice a broken promise.
pub fn with_witnesses(faults: impl FnOnce() -> Vec<Fault>) -> Program {
    let (mut program, faults) = (generator::without_faults(), faults());
    let witnesses = pick(&[rivals, rivals, reader_and_writer, repeated_job])();
    program.tasks.truncate(fastrand::usize(..=program.tasks.len()));
    program.tasks.extend(witnesses.into_iter().map(|steps| Task {
        client: fastrand::usize(..CLIENTS),
        steps,
    }));
    for fault in faults {
        let task = fastrand::usize(..program.tasks.len());
        insert_fault(&mut program.tasks[task].steps, fault);
    }
    program
}

/// Returns a program with one or two losses.
pub fn generate() -> Program {
    let mut losses = Vec::new();
    let mut program = with_witnesses(|| {
        losses.extend((0..pick(&[1, 1, 1, 2])).map(|_| Loss::random()));
        losses.iter().copied().map(Fault::Lose).collect()
    });
    program.hosting = Hosting {
        evicts: one_in(4) || losses.iter().any(|it| matches!(it.cause, Cause::Eviction(_))),
        is_hidden: one_in(5),
        replica: None,
    };
    if one_in(3) {
        (program.shards, program.faulty_shard) = (2, pick(&[None, Some(0), Some(1)]));
    }
    program
}

fn pause(limits: &[u32]) -> Step {
    Step::new(Action::Sleep(duration(limits)), [])
}

/// Several tasks take turns on one name, and some hold it for longer than the gate.
fn rivals() -> Vec<Vec<Step>> {
    let name = pick(&["a", "b", "pool"]);
    let turn = || {
        let kind = match name {
            "pool" => Kind::Semaphore { limit: POOL_SIZE },
            _ => pick(&[Kind::Exclusive, Kind::Fair, Kind::Read]),
        };
        let style = pick(&[Style::Call, Style::ToCompletion, Style::Guard]);
        let lock = Action::Lock(LockStep::new(name, kind, style));
        Step::new(lock, [pause(&[20, 400, 9000])])
    };
    let task = |_| vec![pause(&[0, 400]), turn(), pause(&[0, 3000]), turn()];
    (0..fastrand::usize(2..=4)).map(task).collect()
}

/// A key is written while another task keeps looking it up.
fn reader_and_writer() -> Vec<Vec<Step>> {
    let (key, form) = (pick(&KEYS), pick(&[Form::GetWith, Form::Single]));
    let lookup = Step::new(Action::Lookup(Lookup::new(key, form)), [sleep_for(5)]);
    let reads = Step::new(Action::Repeat(6), [lookup, pause(&[500, 3000, 9000])]);
    let change = || [pause(&[400, 3000]), write(key, vec![pause(&[1, 400])])];
    vec![vec![reads], [change(), change()].concat()]
}

/// Several hosts come for the same slots, some of them late.
fn repeated_job() -> Vec<Vec<Step>> {
    let task = |_| vec![pause(&[0, 400, 6000]), once(vec![pause(&[20, 400])])];
    (0..4).map(task).collect()
}

fn tickets(node: &Node) -> BTreeSet<String> {
    let locks = NAMES.iter().filter_map(|name| node.inspect(name));
    let tickets = locks.flat_map(|lock| lock.holders.into_iter().chain(lock.waiters));
    tickets.map(|it| it.ticket).collect()
}

impl World {
    pub fn lose_data(self: &Arc<Self>, loss: Loss) {
        for node in self.faulty_nodes.clone() {
            let snapshot = node.snapshot();
            self.later(loss.after, move |world| {
                world.aftermath.lock().unwrap().may_close_gate = true;
                match loss.cause {
                    Cause::Restart(restart) => world.restart(&node, restart, snapshot),
                    Cause::Flush => {
                        world.aftermath.lock().unwrap().may_lack_record |= world.is_faulty(JOB);
                        node.flush();
                    }
                    Cause::Eviction(length) => world.evict(node, length),
                }
            });
        }
    }

    /// Causes a fault after `delay`, unless the program is over by then.
    pub fn later(
        self: &Arc<Self>,
        delay: Duration,
        fault: impl FnOnce(&Arc<Self>) + Send + 'static,
    ) {
        let world = Arc::downgrade(self);
        self.after(delay, move || {
            if let Some(world) = world.upgrade().filter(|it| !it.is_over.get()) {
                fault(&world);
            }
        });
    }

    pub fn promote_replica(&self, node: &Node, snapshot: Keys) {
        node.promote(snapshot);
        self.aftermath.lock().unwrap().promoted.extend(tickets(node));
    }

    /// Returns whether a ticket's release has reached only a server that has been replaced.
    pub fn has_missed_release(&self, ticket: &str) -> bool {
        let aftermath = self.aftermath.lock().unwrap();
        let mut deposed = self.nodes.iter().filter_map(|node| node.deposed());
        aftermath.revived.contains(ticket)
            || aftermath.promoted.contains(ticket)
                && !deposed.any(|it| tickets(&it).contains(ticket))
    }

    fn restart(&self, node: &Arc<Node>, restart: Restart, snapshot: Keys) {
        let before = tickets(node);
        node.replace_server(if restart.has_snapshot {
            snapshot
        } else {
            Keys::new()
        });
        for ticket in tickets(node).difference(&before) {
            tracing::debug!("a snapshot revives a ticket");
            self.aftermath.lock().unwrap().revived.insert(ticket.clone());
        }
        let number = node.epochs().server_number();
        for client in &self.clients {
            let length = restart.downtime + up_to(restart.spread) + MILLI;
            client.state.update(|state| {
                state.begin_outage(length);
                state.is_impaired |=
                    state.outage.is_some_and(|it| it.end - it.start > HARMLESS_OUTAGE);
            });
            let (node, connection) = (node.clone(), node.connection(&client.id));
            let is_over = self.is_over.clone();
            let silence = length.min(up_to(NOTICE_TIME)) * u32::from(restart.is_silent);
            let wait = async move |length| {
                tokio::select! {
                    biased;
                    () = sleep(length) => {}
                    () = is_over.raised() => {}
                }
            };
            tokio::spawn(async move {
                // A later restart has its own times.
                let is_latest = || node.epochs().server_number() == number;
                wait(silence).await;
                if is_latest() {
                    node.disconnect(&connection);
                }
                wait(length - silence).await;
                if is_latest() {
                    node.reconnect(&connection);
                }
            });
        }
    }

    fn evict(&self, node: Arc<Node>, length: Duration) {
        for round in 0..=length.div_duration_f64(EVICTION_INTERVAL) as u32 {
            let node = node.clone();
            self.after(round * EVICTION_INTERVAL, move || node.evict(3));
        }
    }
}
