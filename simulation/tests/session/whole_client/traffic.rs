//! Generates programs of steady traffic, in which each wait has a bound.
//!
//! Lookups of one popular key arrive without waiting for each other, while writers and jobs repeat
//! their work. The bounds follow from the manual's table of implicit waits and from the length of
//! that work. Removing steps only removes work, so they still hold while a program is shrunk.

use std::iter::repeat_with;
use std::num::NonZeroU32;
use std::time::Duration;

use super::generator::{duration, in_order};
use super::program::{
    ABSENT, Action, CLIENTS, Fault, Form, INVALID, KEYS, LockStep, Lookup, Mode, POOL_SIZE,
    Program, ROWS, SICK_CLIENT, Step, Style, Target, Task,
};
use crate::protocol::Kind;
use crate::shards::shard_of;
use crate::uneven::{Delay, SMALL_QUOTA};
use crate::{MILLI, SECOND, one_in, pick, up_to};

const LEASE: Duration = Duration::from_secs(30);

/// The key that the traffic is about.
const HOT: &str = KEYS[1];

/// A write waits for one load that is shorter than this, and otherwise for two.
const SLOW_LOAD: Duration = Duration::from_millis(4900);

/// The work of one program.
#[derive(Clone, Copy)]
struct Traffic {
    /// The clients that run it.
    clients: usize,
    load: Duration,
    write: Duration,
    writers: u32,
    /// How many [`ROWS`] each write includes.
    written_rows: usize,
    /// The allowance for the requests of one acquire or lookup.
    slack: Duration,
    /// What a sick party may add to each wait of a lookup, and of a write.
    lookup_delay: Duration,
    write_delay: Duration,
}

/// Returns a program without tasks. One in three has a server with uneven delay.
fn healthy_on_any_server() -> Program {
    let mut program = Program::new(Mode::Healthy, LEASE, Vec::new());
    if one_in(3) {
        program.delay = pick(&[
            SMALL_QUOTA,
            Delay::Pauses(200 * MILLI),
            Delay::Pauses(400 * MILLI),
        ]);
    }
    program
}

pub fn healthy() -> Program {
    let mut program = healthy_on_any_server();
    let mut traffic = Traffic::new(&mut program, CLIENTS);
    if one_in(8) {
        // Only a write that comes during a stall or a disconnect may fail a load.
        let stall = duration(&[9000]);
        (traffic.writers, traffic.lookup_delay) = (0, stall + 2 * SECOND);
        let stall = match one_in(4) {
            true => vec![
                traffic.lookup(),
                fault(Fault::Disconnect(stall.min(SECOND))),
                traffic.lookup(),
            ],
            false => vec![sleep(up_to(2 * traffic.load)), fault(Fault::Stall(stall))],
        };
        program.tasks = [traffic.readers(), vec![traffic.task(stall)]].concat();
        return program;
    }
    if traffic.load < SLOW_LOAD && one_in(4) {
        program.cache_lease = Some(pick(&[2, 30]) * SECOND).filter(|it| *it > 2 * traffic.slack);
    }
    if one_in(5) {
        traffic.written_rows = pick(&[3, ROWS.len() - 1]);
    }
    program.tasks = [traffic.readers(), traffic.writers()].concat();
    match fastrand::u8(..4) {
        0 => program.tasks.extend(traffic.within_lock().jobs()),
        1 => program.tasks.extend(traffic.within_lock().lookups_within_writes()),
        _ if one_in(6) => program.tasks.push(traffic.failing_lookups()),
        _ => {}
    }
    program
}

/// Writes of many rows overlap, and arrive faster than they can run. Together they may take only a
/// few times as long as they would one at a time.
pub fn overlapping_batches() -> Program {
    let mut program = healthy_on_any_server();
    let traffic = Traffic::new(&mut program, CLIENTS);
    let (count, size) = (fastrand::u32(15..=30), pick(&[4, 10, 12, 20]));
    let work = pick(&[50, 200, 200, 1000]) * MILLI;
    let bound = 2 * count * (work + traffic.slack);
    let arrival_time = (count * work).mul_f64(pick(&[0.1, 0.5]));
    for _ in 0..count {
        let mut rows = fastrand::choose_multiple(ROWS.iter(), size);
        rows.sort();
        let kind = Kind::Write;
        let batch = LockStep {
            targets: rows.into_iter().map(|name| Target { name, kind }).collect(),
            ..LockStep::new(HOT, kind, Style::ToCompletion)
        };
        let steps = vec![
            sleep(up_to(arrival_time)),
            lock(batch, bound, vec![sleep(work)]),
        ];
        program.tasks.push(traffic.task(steps));
    }
    let reader = |row| {
        let lookup = Lookup {
            bound: Some(bound),
            ..Lookup::new(row, Form::GetWith)
        };
        let lookup = Step::new(Action::Lookup(lookup), [sleep(5 * MILLI)]);
        traffic.task(vec![Step::new(
            Action::Repeat(count),
            [lookup, sleep(work)],
        )])
    };
    program.tasks.extend((0..pick(&[0, 3])).map(|_| reader(pick(&ROWS))));
    program
}

pub fn one_sick_party() -> Program {
    let mut program = Program::new(Mode::OneSickParty, LEASE, Vec::new());
    let mut traffic = Traffic::new(&mut program, SICK_CLIENT);
    // Long work would hide the delay that the sick party causes.
    (traffic.load, traffic.write) = (duration(&[20, 1000]), duration(&[20]));
    traffic.writers = traffic.writers.max(1);
    let form = pick(&[Form::Get, Form::GetWith, Form::Single, Form::Page(3, None)]);
    let look_up = |load| Step::new(Action::Lookup(Lookup::new(HOT, form)), load);
    let mut jobs = Vec::new();
    let sickness = match fastrand::u8(..5) {
        // A reader dies, during its load or with the value in its cache.
        0 | 1 => {
            (traffic.lookup_delay, traffic.write_delay) = (SECOND, 8 * SECOND);
            let silence = pick(&[Fault::Kill, Fault::Pause(100 * SECOND)]);
            let dying = vec![sleep(up_to(traffic.load)), fault(silence)];
            match fastrand::u8(..3) {
                0 => in_order([vec![look_up(vec![])], dying].concat()),
                1 => look_up(dying),
                _ => {
                    // An owner's lookup that is granted between two writes has the client's lease.
                    traffic.write_delay = LEASE + 2 * SECOND;
                    Step::new(Action::AsOwner, [look_up(dying)])
                }
            }
        }
        // Every load of one process hangs.
        2 => {
            // Each write can meet another of them.
            let delay = traffic.writers * (LEASE + 2 * SECOND);
            (traffic.lookup_delay, traffic.write_delay) = (6 * SECOND, delay);
            let (count, period) = (pick(&[1, 40]), SECOND);
            let lookup = look_up(vec![fault(Fault::Hang)]);
            Step::new(Action::Arrivals { count, period }, [lookup])
        }
        // One load hangs, and no write ends it.
        3 => {
            (traffic.lookup_delay, traffic.write_delay) = (Duration::ZERO, 60 * SECOND);
            traffic.writers = 0;
            let follower = Lookup {
                bound: Some(61 * SECOND + traffic.lookup_bound()),
                ..Lookup::new(HOT, form)
            };
            let follower = Step::new(Action::Lookup(follower), [sleep(traffic.load)]);
            let (count, period) = (10, 3 * SECOND);
            let followers = Step::new(Action::Arrivals { count, period }, [follower]);
            let hung = look_up(vec![fault(Fault::Hang)]);
            Step::new(Action::Join, [hung, in_order([sleep(SECOND), followers])])
        }
        // A writer dies.
        _ => {
            let delay = LEASE + 2 * SECOND;
            (traffic.lookup_delay, traffic.write_delay) = (delay, delay);
            jobs = traffic.jobs();
            let write = LockStep::new(HOT, Kind::Write, Style::Call);
            Step::new(Action::Lock(write), [sleep(SECOND), fault(Fault::Kill)])
        }
    };
    let sick = Task {
        client: SICK_CLIENT,
        steps: vec![sleep(up_to(4 * traffic.load)), sickness],
    };
    // These go on for as long as the sick party can have an effect.
    let (count, period) = (100, traffic.write_delay / 60);
    let lookups = Step::new(Action::Arrivals { count, period }, [traffic.lookup()]);
    let others = vec![traffic.task(vec![lookups]), sick];
    program.tasks = [traffic.writers(), jobs, others].concat();
    program
}

/// Every client loses the shard that it used first. The keys on the other are still cached and written.
pub fn one_shard_down() -> Program {
    let mut program = Program::new(Mode::Healthy, LEASE, Vec::new());
    let traffic = Traffic::new(&mut program, CLIENTS);
    (program.shards, program.faulty_shard) = (2, Some(shard_of(KEYS[0], 2)));
    let unwritten = *ROWS.iter().find(|row| shard_of(row, 2) == shard_of(HOT, 2)).unwrap();
    let look_up = |key, load| {
        let lookup = Lookup {
            bound: Some(traffic.slack),
            ..Lookup::new(key, Form::GetWith)
        };
        Step::new(Action::Lookup(lookup), [sleep(load)])
    };
    let outage = pick(&[Fault::Partition, Fault::Disconnect])(1000 * SECOND);
    program.tasks = traffic.writers();
    for client in 0..CLIENTS {
        let (count, period) = (10, traffic.load + traffic.slack);
        let steps = vec![
            look_up(KEYS[0], MILLI),
            fault(outage),
            sleep(SECOND),
            look_up(unwritten, MILLI),
            Step::new(Action::Arrivals { count, period }, [traffic.lookup()]),
            sleep(10 * SECOND),
            // Only a hit keeps the bound.
            look_up(unwritten, 20 * SECOND),
        ];
        program.tasks.push(Task { client, steps });
    }
    program
}

/// Each write needs the key of the next, while ordinary lookups wait for all of them.
pub fn cycle() -> Program {
    let mut program = Program::new(Mode::Cycle, LEASE, Vec::new());
    let traffic = Traffic::new(&mut program, CLIENTS);
    let (keys, bound) = (
        &KEYS[..fastrand::usize(2..=3)],
        10 * SECOND + 4 * traffic.slack,
    );
    let look_up = |key| {
        let lookup = Lookup {
            bound: Some(bound),
            ..Lookup::new(key, pick(&[Form::Get, Form::GetWith, Form::Single]))
        };
        Step::new(Action::Lookup(lookup), [])
    };
    let write = |key, body| lock(LockStep::new(key, Kind::Write, Style::Call), bound, body);
    for (index, key) in keys.iter().enumerate() {
        let needs_next = match keys.get(index + 1) {
            Some(next) if one_in(3) => write(next, vec![]),
            // The cycle passes through a party that holds no key.
            Some(next) if index == 0 && one_in(3) => {
                let plain = |body| {
                    lock(
                        LockStep::new("c:xx", Kind::Exclusive, Style::Call),
                        bound,
                        body,
                    )
                };
                let party = plain(vec![sleep(SECOND), write(next, vec![])]);
                program.tasks.push(traffic.task(vec![party]));
                plain(vec![])
            }
            next => look_up(next.unwrap_or(&keys[0])),
        };
        let (count, period) = (5, SECOND);
        let lookups = Step::new(Action::Arrivals { count, period }, [look_up(key)]);
        program.tasks.extend([
            traffic.task(vec![write(key, vec![sleep(SECOND), needs_next])]),
            traffic.task(vec![sleep(SECOND), lookups]),
        ]);
    }
    program
}

/// A distant cache is granted its read lock between two writes, when the next writer already waits.
pub fn distant_reader() -> Program {
    let mut program = Program::new(Mode::Healthy, LEASE, Vec::new());
    let traffic = Traffic {
        load: 2500 * MILLI,
        write: SECOND,
        writers: 1,
        slack: 2 * SECOND,
        ..Traffic::new(&mut program, CLIENTS)
    };
    program.round_trips = [pick(&[0, 300]), 300, 0].map(|millis| millis * MILLI);
    let write = LockStep::new(HOT, Kind::Write, Style::ToCompletion);
    let write = lock(write, traffic.write_bound(), vec![sleep(traffic.write)]);
    let writes = Step::new(Action::Repeat(5), [sleep(up_to(400 * MILLI)), write]);
    let (count, period) = (100, 200 * MILLI);
    let lookups = || Step::new(Action::Arrivals { count, period }, [traffic.lookup()]);
    let tasks = [writes, lookups(), lookups()].into_iter().enumerate();
    program.tasks.extend(tasks.map(|(client, step)| Task {
        client,
        steps: vec![step],
    }));
    program
}

/// Jobs queue for a fair lock, and most are far enough back to rest. Each waits only for those that
/// arrived before it, and for a sick party.
pub fn long_queue() -> Program {
    let mut program = healthy_on_any_server();
    let traffic = Traffic::new(&mut program, CLIENTS);
    program.backoff_threshold = NonZeroU32::new(pick(&[1, 8, 12])).unwrap();
    let mut work_ahead = Duration::ZERO;
    if one_in(2) {
        (program.mode, work_ahead) = (Mode::OneSickParty, LEASE + 2 * SECOND);
        let long = 1000 * SECOND;
        let sickness = pick(&[Fault::Kill, Fault::Pause(long), Fault::Partition(long)]);
        program.tasks.push(Task {
            client: SICK_CLIENT,
            steps: vec![sleep(up_to(20 * SECOND)), fault(sickness)],
        });
    }
    // Further apart than the network can reorder them.
    let spacing = program.round_trips.into_iter().max().unwrap() + 110 * MILLI;
    let spacing = spacing + program.delay.longest();
    for place in 0..fastrand::u32(20..=40) {
        let work = duration(&[0, 0, 20, 20, 400, 9000]);
        let client = fastrand::usize(..CLIENTS);
        let is_sick = program.mode == Mode::OneSickParty && client == SICK_CLIENT;
        work_ahead += traffic.slack;
        let job = LockStep {
            reports_position: !one_in(4),
            bound: (!is_sick).then_some(work_ahead),
            ..LockStep::new("a", Kind::Fair, Style::Call)
        };
        // The first job lets the queue build up.
        let work = if place == 0 { 40 * spacing } else { work };
        work_ahead += work;
        let job = Step::new(Action::Lock(job), [sleep(work)]);
        let steps = vec![sleep(place * spacing), job];
        program.tasks.push(Task { client, steps });
    }
    program
}

impl Traffic {
    fn new(program: &mut Program, clients: usize) -> Self {
        if one_in(3) {
            program.round_trips = program.round_trips.map(|_| pick(&[0, 40, 300, 300]) * MILLI);
        }
        let distance = program.round_trips.into_iter().max().unwrap();
        let round_trip = distance + program.delay.longest() + 10 * MILLI;
        Self {
            clients,
            load: duration(&[20, 400, 2000, 2000, 9000, 20_000]) + MILLI,
            write: duration(&[20, 20, 400, 9000, 20_000]) + MILLI,
            writers: pick(&[0, 1, 1, 1, 2]),
            written_rows: 0,
            slack: 8 * round_trip + 250 * MILLI,
            lookup_delay: Duration::ZERO,
            write_delay: Duration::ZERO,
        }
    }

    fn task(&self, steps: Vec<Step>) -> Task {
        let client = fastrand::usize(..self.clients);
        Task { client, steps }
    }

    /// Returns how long a write waits once the other writers are out of its way.
    fn wait_for_loads(&self) -> Duration {
        let loads = if self.load + self.slack < SLOW_LOAD {
            1
        } else {
            2
        };
        // A write of several keys starts over with twice the timeout, so it takes a few passes.
        let passes = if self.written_rows > 0 { 6 } else { 1 };
        passes * (loads * self.load + self.slack)
    }

    /// Each other writer can pass a write once more, while that is aside for a slow or distant cache.
    fn write_bound(&self) -> Duration {
        let others = 2 * self.writers.saturating_sub(1);
        self.wait_for_loads() + others * (self.wait_for_loads() + self.write) + self.write_delay
    }

    /// A lookup waits for the writes ahead of it and for a load that may be of no use to it. Then it
    /// runs or shares another.
    fn lookup_bound(&self) -> Duration {
        let writes = self.writers * (self.wait_for_loads() + self.write);
        writes + 2 * (self.load + self.slack) + self.lookup_delay
    }

    /// Within a lock that others wait for, a lookup starts its own load beside any slow one. So it may
    /// share the second load for a while, and then still need the time of a third.
    fn within_lock(&self) -> Self {
        let mut traffic = *self;
        if self.load > SLOW_LOAD {
            traffic.lookup_delay += SLOW_LOAD;
        }
        traffic
    }

    fn lookup(&self) -> Step {
        self.lookup_as(pick(&[
            Form::Get,
            Form::GetWith,
            Form::GetWith,
            Form::Single,
        ]))
    }

    fn lookup_as(&self, form: Form) -> Step {
        // A page first loads the keys that are free, and then waits for the others.
        let rounds = if matches!(form, Form::Page(..)) { 2 } else { 1 };
        let lookup = Lookup {
            bound: Some(rounds * self.lookup_bound()),
            ..Lookup::new(HOT, form)
        };
        Step::new(Action::Lookup(lookup), [sleep(self.load)])
    }

    /// One to four streams of lookups, which may arrive faster than they can be loaded.
    fn readers(&self) -> Vec<Task> {
        let rows = self.written_rows.max(pick(&[0, 0, 3]));
        let reader = || {
            let lookup = match fastrand::u8(..9) {
                0 | 1 => self.lookup_as(Form::Page(rows, None)),
                2 | 3 => self.lookup_as(Form::Page(rows, Some(ABSENT))),
                4 => Step::new(Action::AsOwner, [self.lookup()]),
                _ => self.lookup(),
            };
            let count = fastrand::u32(5..=30);
            let period = (self.load + self.slack).mul_f64(pick(&[0.1, 0.3, 1.0]));
            let arrivals = Step::new(Action::Arrivals { count, period }, [lookup]);
            self.task(vec![sleep(up_to(self.load)), arrivals])
        };
        let mut readers: Vec<_> = repeat_with(reader).take(fastrand::usize(1..=4)).collect();
        if one_in(6) {
            let page = Lookup::new(HOT, Form::Page(rows, Some(INVALID)));
            let steps = vec![Step::new(Action::Lookup(page), [sleep(self.load)])];
            readers.push(Task {
                steps,
                ..readers[0]
            });
        }
        readers
    }

    /// A burst of callers that cannot share their error.
    fn failing_lookups(&self) -> Task {
        let lookup = Lookup {
            bound: Some(2 * self.lookup_bound()),
            ..Lookup::new(INVALID, Form::Get)
        };
        let lookup = Step::new(Action::Lookup(lookup), [sleep(self.load)]);
        let (count, period) = (30, MILLI);
        self.task(vec![Step::new(
            Action::Arrivals { count, period },
            [lookup],
        )])
    }

    fn writers(&self) -> Vec<Task> {
        let writer = |_| {
            let mut write = LockStep::new(HOT, Kind::Write, Style::ToCompletion);
            let rows = ROWS[..self.written_rows].iter();
            let kind = Kind::Write;
            write.targets.splice(..0, rows.map(|name| Target { name, kind }));
            let pause = sleep(up_to(2 * (self.load + self.slack)));
            let write = lock(write, self.write_bound(), vec![sleep(self.write)]);
            self.task(vec![Step::new(Action::Repeat(3), [pause, write])])
        };
        (0..self.writers).map(writer).collect()
    }

    /// More workers than their pool or lock admits. Each job begins with a lookup.
    fn jobs(&self) -> Vec<Task> {
        let permit = |name| Target {
            name,
            kind: Kind::Semaphore { limit: POOL_SIZE },
        };
        let (pool, tenant) = (permit("pool"), permit("tenant"));
        let fair = Target {
            name: "a",
            kind: Kind::Fair,
        };
        let workers = pick(&[
            [vec![pool], vec![pool], vec![pool], vec![pool]],
            [vec![fair], vec![fair], vec![fair], vec![fair, pool]],
            [vec![tenant], vec![tenant], vec![pool], vec![pool, tenant]],
        ]);
        let work = duration(&[20, 2000, 20_000]);
        let bound = 2 * workers.len() as u32 * (self.lookup_bound() + work + self.slack);
        let worker = |targets| {
            let queue = LockStep {
                targets,
                ..LockStep::new("a", Kind::Fair, Style::Call)
            };
            let job = lock(queue, bound, vec![self.lookup(), sleep(work)]);
            self.task(vec![Step::new(Action::Repeat(2), [job])])
        };
        workers.map(worker).into()
    }

    /// A chain without a cycle: a write waits for a write that waits for the popular key.
    fn lookups_within_writes(&self) -> Vec<Task> {
        let bound = self.lookup_bound() + 3 * self.slack;
        let write = |key, lookup| {
            let write = LockStep::new(key, Kind::Write, Style::ToCompletion);
            let steps = [sleep(up_to(self.load)), lock(write, bound, vec![lookup])];
            self.task(vec![Step::new(Action::Repeat(2), steps)])
        };
        let second = Lookup {
            bound: Some(bound),
            ..Lookup::new(KEYS[0], Form::GetWith)
        };
        let second = Step::new(Action::Lookup(second), []);
        vec![write(KEYS[0], self.lookup()), write(KEYS[2], second)]
    }
}

fn lock(mut step: LockStep, bound: Duration, body: Vec<Step>) -> Step {
    step.bound = Some(bound);
    Step::new(Action::Lock(step), body)
}

fn sleep(length: Duration) -> Step {
    Step::new(Action::Sleep(length), [])
}

fn fault(fault: Fault) -> Step {
    Step::new(Action::Fault(fault), [])
}
