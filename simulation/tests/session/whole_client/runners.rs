//! The step that runs a job runner for a while, and what is checked of all runners together.

use std::collections::BTreeMap;
use std::future::pending;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering::Relaxed};
use std::sync::{Arc, Weak};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use tokio::time::{Instant, sleep, timeout};
use tracing::debug;

use super::caller::{Caller, OnDrop};
use super::errors::Call;
use super::observer::Property;
use super::program::{Fault, LockStep, Misstep, RunnerStep, Step, Style};
use super::world::UNAVAILABLE_AFTER;
use crate::error::LockError;
use crate::jobs::runner::wall_clock;
use crate::locks::{Held, Lock};
use crate::{MILLI, SECOND};

/// Long enough for a fault, a takeover, each host's misstep and their pauses.
pub const PERIOD: Duration = Duration::from_secs(600);
/// The time from a program's start to slot 0.
pub const LEAD: Duration = Duration::from_secs(2);
pub const MAX_HOLD: Duration = Duration::from_secs(20);
const FIRST_SLOT: Duration = Duration::from_secs(1_800_000_000);
/// How many runs of each queue's runner find work.
const BACKLOG: u32 = 3;
/// How long a success may take to be recorded.
const RECORD_TIME: Duration = Duration::from_millis(200);

/// The branches that the programs with runners have to reach.
pub const BRANCHES: [&str; 9] = [
    "the job has succeeded",
    "the job has not completed",
    "the job is left to another host",
    "a runner catches up",
    "a second schedule is refused",
    "a fault excuses a repeat",
    "a stop waits for a run",
    "a stop times out",
    "a queue's runner finds work",
];

/// What has happened to each slot of the scheduled job.
pub struct Slots {
    first_at: Instant,
    begun_at: BTreeMap<u32, Instant>,
    successes: BTreeMap<u32, Success>,
    /// Each client's entry is alive until its schedule is stopped.
    schedules: BTreeMap<usize, Weak<()>>,
}

#[derive(Clone, Copy)]
struct Success {
    client: usize,
    at: Instant,
    is_near_max_hold: bool,
}

impl Slots {
    /// Also sets the wall clock.
    pub fn new() -> Self {
        wall_clock::simulate(UNIX_EPOCH + FIRST_SLOT - LEAD);
        Self {
            first_at: Instant::now() + LEAD,
            begun_at: BTreeMap::new(),
            successes: BTreeMap::new(),
            schedules: BTreeMap::new(),
        }
    }
}

/// One runner's job. The library has to drop it when the runner ends.
struct Job {
    caller: Caller,
    step: RunnerStep,
    body: Vec<Step>,
    lock: Lock,
    started: Instant,
    runs: AtomicU32,
    is_running: AtomicBool,
    is_stopped: AtomicBool,
}

impl RunnerStep {
    fn lock_step(&self) -> LockStep {
        LockStep {
            max_hold: (self.misstep == Some(Misstep::Hangs)).then_some(MAX_HOLD),
            ..LockStep::new(self.target.name, self.target.kind, Style::Call)
        }
    }
}

impl Caller {
    pub async fn run_runner(&self, step: RunnerStep, body: Vec<Step>) {
        let job = Arc::new(Job {
            caller: Self {
                is_in_job: true,
                ..Self::new(self.world.clone(), self.client, false)
            },
            lock: self.attempt(step.lock_step()).1,
            step,
            body,
            started: Instant::now(),
            runs: AtomicU32::new(0),
            is_running: AtomicBool::new(false),
            is_stopped: AtomicBool::new(false),
        });
        let own = job.clone();
        let spawned = match step.pause {
            Some(pause) => job.lock.spawn_loop(pause, move |held| own.clone().take_turn(held)),
            None => {
                job.lock.spawn_every(PERIOD, move |held, time| own.clone().run_slot(held, time))
            }
        };
        let earlier = self.world.observer().slots.schedules.get(&self.client).cloned();
        let is_second = step.pause.is_none() && earlier.is_some_and(|it| it.strong_count() > 0);
        let runner = match spawned {
            Ok(runner) => runner,
            Err(LockError::Refused(_)) if is_second => {
                return debug!("a second schedule is refused");
            }
            Err(error) => {
                return self.on_error(step.target.name, Call::Acquire(&step.lock_step()), &error);
            }
        };
        let detail = || "a client has two schedules of one name".to_owned();
        self.check(Property::OneSuccessPerSlot, !is_second, detail);
        let until_stop = Arc::new(());
        if step.pause.is_none() {
            self.world
                .observer()
                .slots
                .schedules
                .insert(self.client, Arc::downgrade(&until_stop));
        }
        // The library's tasks outlive a kill.
        let _stops = OnDrop(|| drop(runner.stop()));
        sleep(step.lifetime).await;
        job.check_that_no_slot_is_undone();

        self.event("stops", step.target.name);
        let stopped = runner.stop();
        drop(until_stop);
        job.is_stopped.store(true, Relaxed);
        if job.is_running.load(Relaxed) {
            debug!("a stop waits for a run");
        }
        if let Some(grace) = step.grace {
            if timeout(grace, runner.stop()).await.is_err() {
                debug!("a stop times out");
            }
            self.world.close(self.client).await;
        }
        stopped.await;
        let detail = || "the runner or its job has outlived its stop".to_owned();
        self.check(
            Property::NothingIsLeft,
            Arc::strong_count(&job) == 1,
            detail,
        );
    }
}

impl Job {
    async fn take_turn(self: Arc<Self>, held: Held) -> Result<bool, LockError> {
        if self.start() >= BACKLOG {
            return Ok(false);
        }
        debug!("a queue's runner finds work");
        self.work(held).await.map(|()| true)
    }

    async fn run_slot(self: Arc<Self>, held: Held, time: SystemTime) -> Result<(), LockError> {
        let (caller, started) = (&self.caller, Instant::now());
        self.start();
        let Ok(since_first) = time.duration_since(UNIX_EPOCH + FIRST_SLOT) else {
            let detail = || "a new job has run at its deployment".to_owned();
            caller.check(Property::OneSuccessPerSlot, false, detail);
            return Ok(());
        };
        let slot = (since_first.as_secs() / PERIOD.as_secs()) as u32;
        let earlier = {
            let slots = &mut caller.world.observer().slots;
            slots.begun_at.entry(slot).or_insert(started);
            if slots.first_at + since_first < self.started {
                debug!("a runner catches up");
            }
            slots.successes.get(&slot).copied()
        };
        if let Some(earlier) = earlier {
            let detail = || format!("slot {slot} ran again after client {}", earlier.client);
            caller.check(
                Property::OneSuccessPerSlot,
                self.may_repeat(earlier),
                detail,
            );
            debug!("a fault excuses a repeat");
        }
        self.work(held).await?;
        let success = Success {
            client: caller.client,
            at: Instant::now(),
            is_near_max_hold: started.elapsed() + RECORD_TIME >= MAX_HOLD,
        };
        caller.world.observer().slots.successes.insert(slot, success);
        Ok(())
    }

    /// Returns the number of earlier runs.
    fn start(&self) -> u32 {
        let detail = || "a run has started after its stop".to_owned();
        self.caller.check(
            Property::NoWorkAfterClose,
            !self.is_stopped.load(Relaxed),
            detail,
        );
        self.runs.fetch_add(1, Relaxed)
    }

    async fn work(&self, held: Held) -> Result<(), LockError> {
        self.is_running.store(true, Relaxed);
        let _ends = OnDrop(|| self.is_running.store(false, Relaxed));
        let (attempt, _) = self.caller.attempt(self.step.lock_step());
        attempt.run_callee(held, self.body.clone()).await?;
        if self.caller.world.state(self.caller.client).is_killed {
            return Err(LockError::Closed);
        }
        match self.step.misstep.filter(|_| self.runs.load(Relaxed) == 1) {
            Some(Misstep::Fails) => return Err(LockError::Refused("a bug".into())),
            Some(Misstep::Panics) => std::panic::resume_unwind(Box::new("a bug")),
            Some(Misstep::Hangs) => pending().await,
            None => {}
        }
        if self.step.ends_with_write {
            self.lock.call_to_completion(async |_| Ok::<_, LockError>(())).await?;
        }
        sleep(MILLI).await;
        Ok(())
    }

    /// Neither a stop, a full server nor a `close` that waits for the record excuses a repeat.
    fn may_repeat(&self, earlier: Success) -> bool {
        let world = &self.caller.world;
        let state = world.state(earlier.client);
        let is_cut_off = !matches!(
            world.fault,
            None | Some(Fault::Close | Fault::FillServer(_))
        );
        let close_gave_up = |called_at| earlier.at + RECORD_TIME >= called_at + UNAVAILABLE_AFTER;
        (is_cut_off && state.is_impaired)
            || state.close_called_at.is_some_and(close_gave_up)
            || earlier.is_near_max_hold
    }

    /// This host answers for each slot that has come, or was begun before it started, and is over.
    fn check_that_no_slot_is_undone(&self) {
        let (caller, now) = (&self.caller, Instant::now());
        let is_closed = caller.world.state(caller.client).close_called_at.is_some();
        if self.step.pause.is_some() || !self.step.is_punctual || is_closed {
            return;
        }
        let undone = {
            let slots = &caller.world.observer().slots;
            let time = |slot: u32| slots.first_at + slot * PERIOD;
            let answers_for = |slot: &u32| {
                let was_begun = slots.begun_at.get(slot).is_some_and(|at| *at < self.started);
                self.started < time(*slot) || (was_begun && self.started + SECOND < time(slot + 1))
            };
            let over = (0..).take_while(|slot| time(slot + 1) <= now);
            over.filter(answers_for).find(|slot| !slots.successes.contains_key(slot))
        };
        let detail = || format!("slot {undone:?} is undone");
        caller.check(Property::NoSlotIsUndone, undone.is_none(), detail);
    }
}
