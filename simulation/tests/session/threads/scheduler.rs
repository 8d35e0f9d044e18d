//! Runs two threads one at a time, and switches between them at chosen steps.
//!
//! A *step* is a lock or an atomic access in [`crate::sync`]. As in CHESS (Musuvathi and Qadeer, 2007),
//! the search bounds the number of preemptions, because most races need only one or two.

use std::cell::OnceCell;
use std::collections::VecDeque;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::sync::{Arc, Condvar, Mutex, MutexGuard};
use std::thread;
use std::time::Duration;

use simulation::seeds;
use tokio::runtime::{Builder, Runtime};

/// Beyond the bound, a search samples one schedule for this many seeds.
const SEEDS_PER_SAMPLE: usize = 20;

/// Another test of the process can hold a global mutex, so a blocked thread is not yet a deadlock.
const MAX_BLOCKED_ATTEMPTS: u32 = 60_000;
const BLOCKED_PAUSE: Duration = Duration::from_millis(1);

#[derive(Clone, Debug)]
struct Schedule {
    first: usize,
    /// The numbers of the steps before which the running thread is preempted.
    preemptions: Vec<usize>,
}

/// One execution of a test.
pub struct Race {
    /// Its clock is paused, and its tasks run only within `block_on`.
    runtime: Runtime,
    shared: Arc<Shared>,
}

struct Shared {
    schedule: Schedule,
    state: Mutex<State>,
    switched: Condvar,
}

#[derive(Default)]
struct State {
    running: usize,
    /// Counted until the first thread finishes, after which there is no choice.
    steps: usize,
    has_finisher: bool,
    blocked_attempts: u32,
}

thread_local! {
    static CURRENT: OnceCell<Arc<Shared>> = const { OnceCell::new() };
}

/// Runs `test` for every schedule with up to `bound` preemptions, and for a sample of those with more.
pub fn explore(bound: usize, test: impl Fn(&Race)) {
    let mut pending = VecDeque::from([0, 1].map(|first| Schedule {
        first,
        preemptions: Vec::new(),
    }));
    let (mut count, mut longest) = (0, 0);
    while let Some(schedule) = pending.pop_front() {
        let steps = execute(&schedule, &test);
        (count, longest) = (count + 1, steps.max(longest));
        if schedule.preemptions.len() < bound {
            for step in schedule.preemptions.last().map_or(1, |last| last + 1)..=steps {
                let preemptions = [&schedule.preemptions[..], &[step]].concat();
                pending.push_back(Schedule {
                    preemptions,
                    ..schedule
                });
            }
        }
    }
    println!("{count} schedules of up to {longest} steps");
    assert!(longest > 0, "the threads share nothing");
    for seed in seeds(1000).step_by(SEEDS_PER_SAMPLE) {
        let mut random = fastrand::Rng::with_seed(seed);
        let preemptions = (0..bound + 3).map(|_| random.usize(1..=longest)).collect();
        let first = random.usize(..2);
        execute(&Schedule { first, preemptions }, &test);
    }
}

/// Returns the number of steps at which the other thread could have run.
fn execute(schedule: &Schedule, test: &dyn Fn(&Race)) -> usize {
    let race = Race {
        runtime: Builder::new_current_thread().enable_time().start_paused(true).build().unwrap(),
        shared: Arc::new(Shared {
            schedule: schedule.clone(),
            state: Mutex::new(State {
                running: schedule.first,
                ..State::default()
            }),
            switched: Condvar::new(),
        }),
    };
    let _context = race.runtime.enter();
    fastrand::seed(0);
    let result = catch_unwind(AssertUnwindSafe(|| test(&race)));
    assert!(result.is_ok(), "found by {schedule:?}");
    race.shared.state().steps
}

impl Race {
    pub fn block_on<F: Future>(&self, future: F) -> F::Output {
        self.runtime.block_on(future)
    }

    /// Runs the two threads. At most one of them may call [`block_on`](Self::block_on). A preempted
    /// thread stands still in virtual time, so the other must not wait for it without a timeout.
    pub fn run<A: Send, B: Send>(
        &self,
        first: impl FnOnce() -> A + Send,
        second: impl FnOnce() -> B + Send,
    ) -> (A, B) {
        thread::scope(|scope| {
            let first = scope.spawn(|| self.run_as(0, first));
            let second = scope.spawn(|| self.run_as(1, second));
            (first.join().unwrap(), second.join().unwrap())
        })
    }

    fn run_as<T>(&self, index: usize, work: impl FnOnce() -> T) -> T {
        let (_context, shared) = (self.runtime.enter(), &self.shared);
        fastrand::seed(0);
        CURRENT.with(|current| _ = current.set(shared.clone()));
        shared.wait_for_turn(shared.state(), index);
        let result = catch_unwind(AssertUnwindSafe(work));
        shared.state().has_finisher = true;
        shared.switched.notify_all();
        result.unwrap_or_else(|panic| resume_unwind(panic))
    }
}

impl Shared {
    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap()
    }

    fn switch(&self, mut state: MutexGuard<State>) {
        let index = state.running;
        state.running = 1 - index;
        self.switched.notify_all();
        self.wait_for_turn(state, index);
    }

    fn wait_for_turn(&self, state: MutexGuard<State>, index: usize) {
        drop(self.switched.wait_while(state, |it| it.running != index && !it.has_finisher));
    }
}

fn current() -> Option<Arc<Shared>> {
    CURRENT.try_with(|current| current.get().cloned()).ok()?
}

pub fn step() {
    let Some(shared) = current() else { return };
    let mut state = shared.state();
    state.blocked_attempts = 0;
    state.steps += usize::from(!state.has_finisher);
    if shared.schedule.preemptions.contains(&state.steps) {
        shared.switch(state);
    }
}

/// Lets the holder of a lock run.
pub fn blocked() {
    let Some(shared) = current() else {
        return thread::yield_now();
    };
    shared.state().blocked_attempts += 1;
    let attempts = shared.state().blocked_attempts;
    assert!(attempts < MAX_BLOCKED_ATTEMPTS, "deadlock");
    if attempts > 2 {
        thread::sleep(BLOCKED_PAUSE);
    }
    shared.switch(shared.state());
}
