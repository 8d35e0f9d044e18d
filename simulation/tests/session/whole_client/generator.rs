//! Generates programs of a few short tasks, whose steps nest at random.
//!
//! Most steps are drawn independently. Some faults need three or four particular steps on one name,
//! which would then be too rare, so those combinations are drawn as a whole, with random bodies.

use std::iter::repeat_with;
use std::time::Duration;

use super::program::{
    Action, CLIENTS, Fault, Form, JOB, KEYS, LockStep, Lookup, Misstep, Mode, NAMES, PAIR,
    POOL_SIZE, Program, RunnerStep, Step, Style, Tag, Target, Task, Via,
};
use super::runners::{LEAD, PERIOD};
use crate::protocol::Kind;
use crate::{MILLI, SECOND, one_in, pick};

pub fn generate() -> Program {
    with_faults(|generator, steps| match fastrand::u8(..10) {
        0 | 1 => {}
        2 | 3 => steps.insert(0, generator.fault_at_a_seam()),
        _ => insert_fault(steps, random_fault()),
    })
}

pub fn without_faults() -> Program {
    with_faults(|_, _| {})
}

fn with_faults(add_to: impl FnOnce(&Generator, &mut Vec<Step>)) -> Program {
    // Few names and clients make the tasks meet.
    let generator = Generator {
        names: repeat_with(|| pick(&NAMES)).take(3).collect(),
        keys: repeat_with(|| pick(&KEYS)).take(3).collect(),
    };
    let clients = pick(&[1, 2, CLIENTS, CLIENTS]);
    let task = || Task {
        client: fastrand::usize(..clients),
        steps: generator.steps(3, 3),
    };
    let mut tasks: Vec<_> = repeat_with(task).take(fastrand::usize(2..=5)).collect();
    add_to(&generator, &mut tasks[0].steps);
    fastrand::shuffle(&mut tasks);
    Program {
        cache_capacity: pick(&[1, 2, 64, 64]),
        keeps_free: one_in(8),
        ..Program::new(Mode::Nesting, pick(&[6, 30, 30]) * SECOND, tasks)
    }
}

/// Several tasks write under one lock, and the reply that follows one write's work is lost.
pub fn lost_reply() -> Program {
    let kind = pick(&[Kind::Exclusive, Kind::Fair, Kind::Write]);
    let write = |body: Vec<Step>| {
        let lock = LockStep::new("a", kind, Style::ToCompletion);
        Step::new(Action::Lock(lock), body)
    };
    let work = || sleep_for(pick(&[1, 20, 400]));
    let task = || Task {
        client: fastrand::usize(..CLIENTS),
        steps: repeat_with(|| write(vec![work()])).take(fastrand::usize(1..=3)).collect(),
    };
    let mut tasks: Vec<_> = repeat_with(task).take(fastrand::usize(2..=5)).collect();
    let fault = Step::new(Action::Fault(Fault::LoseReply), []);
    tasks[0].steps.insert(0, write(vec![work(), fault]));
    Program::new(Mode::Nesting, 30 * SECOND, tasks)
}

/// Hosts run a schedule or a queue beside other callers of its lock. Starts, stops and the fault
/// gather around the first slot. In a third of the programs, the jobs and callers nest any steps.
pub fn runners() -> Program {
    let is_punctual = !one_in(3);
    let generator = Generator {
        names: vec![JOB, pick(&NAMES)],
        keys: vec![pick(&KEYS)],
    };
    let short_step = || {
        let work = Step::new(Action::Sleep(duration(&[20, 400, 3000, 6000])), []);
        let lock = |name, style| Action::Lock(LockStep::new(name, Kind::Exclusive, style));
        match fastrand::u8(..4) {
            0 => Step::new(lock(JOB, Style::ToCompletion), [work]),
            1 => Step::new(lock("b", Style::Call), [work]),
            _ => work,
        }
    };
    let steps = || match is_punctual {
        true => repeat_with(short_step).take(fastrand::usize(1..=2)).collect(),
        false => generator.steps(2, 2),
    };
    let wait = |limits| Step::new(Action::Sleep(duration(limits)), []);
    let runner = || {
        let pause = one_in(4).then(|| pick(&[SECOND, 5 * SECOND]));
        let (name, kind) = match pause {
            Some(_) if one_in(3) => ("pool", Kind::Semaphore { limit: POOL_SIZE }),
            _ => (JOB, pick(&[Kind::Exclusive, Kind::Fair])),
        };
        let periods = pause.map_or(pick(&[0, 0, 0, 0, 1, 1, 1, 2]), |_| 0);
        let step = RunnerStep {
            target: Target { name, kind },
            pause,
            lifetime: LEAD + periods * PERIOD + duration(&[400, 3000, 9000]),
            grace: one_in(2).then(|| duration(&[0, 1000, 5000])),
            misstep: one_in(4).then(|| pick(&[Misstep::Fails, Misstep::Panics, Misstep::Hangs])),
            ends_with_write: name == JOB && one_in(2),
            is_punctual,
        };
        vec![
            wait(&[0, 0, 6000]),
            Step::new(Action::Runner(step), steps()),
        ]
    };
    let mut tasks: Vec<_> = repeat_with(runner).take(fastrand::usize(2..=4)).collect();
    tasks.push([vec![wait(&[3000])], steps()].concat());
    let task = |steps| Task {
        client: fastrand::usize(..CLIENTS),
        steps,
    };
    let mut tasks: Vec<_> = tasks.into_iter().map(task).collect();
    let (mut fault, mut delay) = (random_fault(), wait(&[20, 400, 6000]));
    // A job that needs no server succeeds within a partition, and is never recorded.
    if let Step {
        action: Action::Runner(runner),
        body,
    } = &mut tasks[0].steps[1]
        && one_in(4)
    {
        (runner.misstep, runner.ends_with_write, *body) = (None, false, vec![sleep_for(100)]);
        (fault, delay) = (Fault::Partition(40 * SECOND), sleep_for(50));
    }
    if !matches!(
        fault,
        Fault::Hang | Fault::DropAfter(_) | Fault::ParkAfter(_)
    ) {
        let lead = Step::new(Action::Sleep(LEAD), []);
        tasks.push(Task {
            client: tasks[0].client,
            steps: vec![lead, delay, Step::new(Action::Fault(fault), [])],
        });
    }
    Program {
        keeps_free: one_in(8),
        shards: pick(&[1, 1, 2]),
        ..Program::new(Mode::Nesting, pick(&[6, 30]) * SECOND, tasks)
    }
}

struct Generator {
    names: Vec<&'static str>,
    keys: Vec<&'static str>,
}

impl Generator {
    fn steps(&self, max_count: usize, depth: u32) -> Vec<Step> {
        let steps = repeat_with(|| self.step(depth));
        steps.take(fastrand::usize(1..=max_count)).collect()
    }

    fn step(&self, depth: u32) -> Step {
        let sleep = || Step::new(Action::Sleep(duration(&[1, 20, 400, 400, 5000])), []);
        if depth == 0 {
            return sleep();
        }
        let body = || self.steps(2, depth - 1);
        match fastrand::u8(..25) {
            0..3 => sleep(),
            3..9 => Step::new(Action::Lock(self.lock()), body()),
            9..12 => write(pick(&self.keys), body()),
            12..18 => self.look_up(pick(&self.keys), body()),
            18 => once(body()),
            19 => Step::new(Action::AsOwner, body()),
            20 => Step::new(Action::Remote, body()),
            21 => Step::new(Action::Join, [body(), body()].concat()),
            22 if one_in(2) => self.delegate(body()),
            22 if one_in(2) => self.cross_writes(),
            22 => self.escaped_reader(),
            23 => self.import(),
            _ if one_in(2) => Step::new(Action::Invalidate(pick(&self.keys)), []),
            _ => Step::new(Action::DropCache, []),
        }
    }

    /// After a local handoff, an owner lets another client re-enter the lock.
    fn delegate(&self, body: Vec<Step>) -> Step {
        let name = pick(&NAMES[..2]);
        let lock = |style, body| {
            let lock = LockStep::new(name, Kind::Exclusive, style);
            Step::new(Action::Lock(lock), body)
        };
        let remote = Step::new(Action::Remote, [lock(Style::Call, body)]);
        let as_owner = Step::new(Action::AsOwner, [lock(Style::Call, vec![remote])]);
        let earlier = || lock(Style::Call, vec![]);
        let outer = lock(pick(&[Style::Call, Style::Detach]), vec![as_owner]);
        Step::new(Action::Join, [earlier(), earlier(), outer])
    }

    /// Each write looks up the key of the next.
    fn cross_writes(&self) -> Step {
        let keys = &KEYS[..fastrand::usize(2..=3)];
        let writes = (0..keys.len()).map(|index| {
            let lookup = self.look_up(keys[(index + 1) % keys.len()], []);
            anywhere(write(keys[index], vec![sleep_for(20), lookup]))
        });
        Step::new(Action::Join, Vec::from_iter(writes))
    }

    /// A cache is cleared while it has a value or loads one.
    fn import(&self) -> Step {
        let key = pick(&self.keys);
        let import = anywhere(Step::new(Action::Import, []));
        let racing = [
            self.look_up(key, self.steps(1, 0)),
            in_order([sleep_for(30), import, self.look_up(key, [])]),
        ];
        in_order([Step::new(Action::Join, racing), self.look_up(key, [])])
    }

    /// A guard outlives the load that it re-entered, and then its cache.
    fn escaped_reader(&self) -> Step {
        let key = pick(&self.keys);
        let reader = Step::new(
            Action::Lock(LockStep::new(key, Kind::Read, Style::Escape)),
            [],
        );
        let drop_cache = Step::new(Action::DropCache, []);
        let writer = anywhere(write(key, vec![]));
        in_order([self.look_up(key, [reader]), drop_cache, writer])
    }

    /// A fault in the middle of a lookup, a write or a job, which others are waiting for.
    fn fault_at_a_seam(&self) -> Step {
        let (key, fault) = (pick(&self.keys), |fault| {
            Step::new(Action::Fault(fault), [])
        });
        let lookup = || self.look_up(key, self.steps(1, 1));
        let later = |step| in_order([sleep_for(50), step]);
        let branches = match fastrand::u8(..5) {
            0 => {
                let park = Action::Fault(Fault::ParkAfter(duration(&[0, 10])));
                vec![Step::new(park, [lookup()]), later(lookup())]
            }
            1 => {
                let other = if one_in(2) {
                    lookup()
                } else {
                    anywhere(write(key, vec![]))
                };
                vec![self.look_up(key, [fault(Fault::Hang)]), later(other)]
            }
            2 => {
                let outlasting = vec![fault(Fault::Close), sleep_for(fastrand::u32(2000..8000))];
                let reads = in_order([self.look_up(key, []), sleep_for(9000), lookup()]);
                let reader = Step::new(Action::Remote, [later(reads)]);
                vec![write(key, outlasting), reader, later(self.step(2))]
            }
            3 => {
                let fill = fault(Fault::FillServer(duration(&[40_000])));
                vec![once(vec![sleep_for(60), fill]), anywhere(once(vec![]))]
            }
            _ => vec![
                fault(Fault::Partition(duration(&[40_000]))),
                later(once(vec![])),
                self.step(2),
            ],
        };
        Step::new(Action::Join, branches)
    }

    fn look_up(&self, key: &'static str, load: impl Into<Vec<Step>>) -> Step {
        Step::new(Action::Lookup(self.lookup(key)), load)
    }

    fn lock(&self) -> LockStep {
        use Style::{Call, Detach, Escape, Guard, ToCompletion, TryCall};

        let mut targets = vec![self.target()];
        if one_in(6) {
            targets.push(self.target());
            targets.sort_by_key(|target| target.name);
            targets.dedup_by_key(|target| target.name);
        }
        LockStep {
            targets,
            style: pick(&[Call, Call, TryCall, ToCompletion, Guard, Escape, Detach]),
            via: Via::Name,
            timeout: one_in(5).then(|| duration(&[0, 500, 3000])),
            max_hold: one_in(8).then(|| duration(&[300, 3000])),
            fails_fast: false,
            reports_position: false,
            bound: None,
        }
    }

    fn target(&self) -> Target {
        let name = pick(if one_in(3) { &self.keys } else { &self.names });
        let kind = match name {
            "pool" => Kind::Semaphore { limit: POOL_SIZE },
            "a" | "b" => pick(&[Kind::Exclusive, Kind::Exclusive, Kind::Fair, Kind::Read]),
            _ => pick(&[Kind::Read, Kind::Write]),
        };
        Target { name, kind }
    }

    fn lookup(&self, key: &'static str) -> Lookup {
        Lookup {
            key,
            form: match fastrand::u8(..11) {
                0..2 => Form::Get,
                2..6 => Form::GetWith,
                6..8 => Form::Single,
                8..10 => Form::Many(fastrand::usize(1..KEYS.len())),
                _ => Form::IfCached,
            },
            read_through_after: one_in(4).then(|| duration(&[100, 1000])),
            refresh_after: None,
            tag: None,
            bound: None,
        }
    }
}

pub fn sleep_for(millis: u32) -> Step {
    Step::new(Action::Sleep(millis * MILLI), [])
}

pub fn write(key: &'static str, body: Vec<Step>) -> Step {
    let lock = LockStep::new(key, Kind::Write, Style::ToCompletion);
    Step::new(Action::Lock(lock), body)
}

pub fn once(body: Vec<Step>) -> Step {
    let (slot, timeout) = (fastrand::u64(1..3), one_in(2).then_some(SECOND));
    Step::new(Action::Once { slot, timeout }, body)
}

pub fn in_order(steps: impl Into<Vec<Step>>) -> Step {
    Step::new(Action::Sequence, steps)
}

/// Runs the step in this client or the next.
fn anywhere(step: Step) -> Step {
    Step::new(pick(&[Action::Sequence, Action::Remote]), [step])
}

fn random_fault() -> Fault {
    match fastrand::u8(..14) {
        0 | 1 => Fault::Hang,
        2 | 3 => Fault::DropAfter(duration(&[5, 20, 1000])),
        4 | 5 => Fault::ParkAfter(duration(&[0, 5, 20, 1000])),
        6 => Fault::Kill,
        7 => Fault::Pause(duration(&[2000, 40_000])),
        8 => Fault::Partition(duration(&[2000, 40_000])),
        9 | 10 => Fault::Close,
        11 => Fault::Disconnect(duration(&[2000, 10_000])),
        12 => Fault::Failover(duration(&[2000])),
        _ => Fault::FillServer(duration(&[2000, 40_000])),
    }
}

/// Makes most locks fail fast, at any depth.
pub fn fail_fast(steps: &mut [Step]) {
    for step in steps {
        if let Action::Lock(lock) = &mut step.action {
            lock.fails_fast = !one_in(3);
        }
        fail_fast(&mut step.body);
    }
}

/// Makes half of the writes acquire a guard first, at any depth.
pub fn write_through_guards(steps: &mut [Step]) {
    for step in steps {
        if let Action::Lock(lock) = &mut step.action
            && lock.style == Style::ToCompletion
            && one_in(2)
        {
            lock.style = Style::GuardToCompletion;
        }
        write_through_guards(&mut step.body);
    }
}

/// Makes most lookups refresh old values. Short programs have few hits, so some get another task.
pub fn refresh(program: &mut Program) {
    for task in &mut program.tasks {
        for_each_lookup(&mut task.steps, &|lookup| {
            lookup.refresh_after = (!one_in(4)).then(|| duration(&[0, 20, 1000]));
        });
    }
    if program.mode == Mode::Nesting && one_in(2) {
        program.tasks.push(change_during_a_refresh());
    }
}

/// Gives most lookups that have no tag one.
pub fn tag(steps: &mut [Step]) {
    for_each_lookup(steps, &|lookup| {
        lookup.tag = lookup.tag.or(pick(&[None, Some(Tag::Read), Some(Tag::Change)]));
    });
}

/// Adds what a port from moka uses: idle expiry, tuple keys, and the other two ways to write a key.
pub fn port(program: &mut Program) {
    program.max_idle = (!one_in(4)).then(|| duration(&[0, 1000, 5000]));
    let key = pick(&[PAIR, pick(&KEYS)]);
    let lookup = || {
        let lookup = Action::Lookup(Lookup::new(key, Form::GetWith));
        Step::new(lookup, [sleep_for(pick(&[1, 100]))])
    };
    let pause = Step::new(Action::Sleep(duration(&[50, 1000])), []);
    let change = in_order([pause, anywhere(write(key, vec![])), lookup()]);
    program.tasks.push(Task {
        client: fastrand::usize(..CLIENTS),
        steps: vec![Step::new(Action::Join, [lookup(), change])],
    });
    program.tasks.iter_mut().for_each(|task| write_through_caches(&mut task.steps));
}

fn write_through_caches(steps: &mut [Step]) {
    for step in steps {
        if let Action::Lock(lock) = &mut step.action
            && lock.style == Style::ToCompletion
            && matches!(&*lock.targets, [only] if only.kind == Kind::Write)
        {
            lock.via = pick(&[Via::Name, Via::Cached, Via::Invalidation]);
        }
        write_through_caches(&mut step.body);
    }
}

fn change_during_a_refresh() -> Task {
    let key = pick(&KEYS);
    let plain = Lookup::new(key, pick(&[Form::GetWith, Form::Single, Form::Many(1)]));
    let refreshing = Lookup {
        refresh_after: Some(Duration::ZERO),
        tag: Some(Tag::Read),
        ..plain
    };
    let tagging = Lookup {
        tag: Some(Tag::Change),
        ..Lookup::new(key, Form::IfCached)
    };
    let look_up = |lookup, millis| Step::new(Action::Lookup(lookup), [sleep_for(millis)]);
    let changes = [
        write(key, vec![]),
        Step::new(Action::Import, []),
        look_up(tagging, 0),
    ];
    let steps = vec![
        look_up(plain, 1),
        look_up(refreshing, 100),
        sleep_for(pick(&[0, 50])),
        anywhere(pick(&changes)),
        sleep_for(pick(&[0, 200])),
        look_up(refreshing, 1),
    ];
    Task {
        client: fastrand::usize(..CLIENTS),
        steps,
    }
}

fn for_each_lookup(steps: &mut [Step], change: &impl Fn(&mut Lookup)) {
    for step in steps {
        if let Action::Lookup(lookup) = &mut step.action {
            change(lookup);
        }
        for_each_lookup(&mut step.body, change);
    }
}

/// Inserts the fault at any depth.
pub fn insert_fault(steps: &mut Vec<Step>, fault: Fault) {
    let index = fastrand::usize(..steps.len());
    if !steps[index].body.is_empty() && fastrand::bool() {
        return insert_fault(&mut steps[index].body, fault);
    }
    let body = match fault {
        Fault::DropAfter(_) | Fault::ParkAfter(_) => vec![steps.remove(index)],
        _ => Vec::new(),
    };
    steps.insert(index, Step::new(Action::Fault(fault), body));
}

/// Returns whole milliseconds, up to one of the limits.
pub fn duration(limits: &[u32]) -> Duration {
    fastrand::u32(..=pick(limits)) * MILLI
}
