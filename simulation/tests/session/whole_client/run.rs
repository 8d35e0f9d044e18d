//! Runs one program to its end, and checks that it makes progress and leaves nothing behind.

use std::mem::take;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use tokio::runtime::Handle;
use tokio::time::{Instant, sleep, timeout};

use super::caller::Caller;
use super::errors::LOOKUP_TIMEOUT;
use super::locking::{AFTERLIFE, IMPOSED_LIMIT};
use super::observer::{Property, Violation};
use super::program::{Action, CLIENTS, Fault, Mode, NAMES, Program, Step, count};
use super::runners::MAX_HOLD;
use super::world::World;
use crate::SECOND;
use crate::protocol::volume::CoveredHold;
use crate::uneven::Delay;

/// How long a lookup takes to give way in a cycle, or to pass a load that may wait for it.
const GIVES_WAY_AFTER: Duration = Duration::from_secs(7);

/// Each wait of the steady traffic has a bound of its own. This one catches a wait that never ends.
const TRAFFIC_TIME: Duration = Duration::from_secs(20_000);

/// Selects the tickets that have to be released.
type IsDue = fn(lock: &str, ticket: &str) -> bool;

/// What a run without a violation has shown.
#[derive(PartialEq, Debug)]
pub struct Report {
    fingerprint: u64,
    /// The program has hung until the deadline of a lookup that re-entered its caller's lock.
    pub has_reentry_timed_out: bool,
}

#[tokio::main(flavor = "current_thread", start_paused = true)]
pub async fn run(seed: u64, program: &Program) -> Result<Report, Violation> {
    fastrand::seed(seed);
    let fault = program.tasks.iter().find_map(|it| find_fault(&it.steps));
    let world = World::new(program, fault);
    if let Some(limit) = program.max_idle {
        set_max_idle(&world, limit);
    }
    let (mut healthy, mut hung) = (Vec::new(), Vec::new());
    for task in &program.tasks {
        let fault = find_fault(&task.steps);
        let may_get_stuck = matches!(fault, Some(Fault::Hang | Fault::ParkAfter(_)));
        let caller = Caller::new(world.clone(), task.client, may_get_stuck);
        let handle = tokio::spawn(caller.run(task.steps.clone()));
        match fault {
            Some(Fault::Hang) => hung.push(handle),
            _ => healthy.push(handle),
        }
    }

    let bound = match program.mode {
        Mode::Nesting => progress_bound(program, fault),
        _ => TRAFFIC_TIME,
    };
    let finish = async |tasks| {
        let results = timeout(bound, join_all(tasks)).await;
        let detail = || format!("a task is still waiting after {bound:?}");
        world.observer().check(Property::TasksFinish, results.is_ok(), detail);
        results.into_iter().flatten().for_each(Result::unwrap);
    };
    finish(healthy).await;
    if world.observer().violation.is_none() {
        world.is_over.update(|is_over| *is_over = true);
        let parked = take(&mut *world.parked.lock().unwrap());
        drop(parked);
        finish(hung).await;
        if let Some(limit) = program.max_idle {
            check_that_idle_entries_expire(&world, limit, bound).await;
        }
        check_that_nothing_is_left(&world, bound).await;
    }
    // They refer to the world.
    let parked = take(&mut *world.parked.lock().unwrap());
    drop(parked);
    let mut observer = world.observer();
    let report = Report {
        fingerprint: observer.fingerprint(),
        has_reentry_timed_out: observer.has_reentry_timed_out,
    };
    observer.violation.take().map_or(Ok(report), Err)
}

fn find_fault(steps: &[Step]) -> Option<Fault> {
    let in_step = |step: &Step| step.fault().or_else(|| find_fault(&step.body));
    steps.iter().find_map(in_step)
}

/// Returns the time in which the steps finish if each waits for all others, for as long as the
/// manual allows.
fn progress_bound(program: &Program, fault: Option<Fault>) -> Duration {
    fn own_time(steps: &[Step]) -> Duration {
        let of_step = |step: &Step| match step.action {
            Action::Sleep(length) => length,
            Action::Lookup(lookup) => GIVES_WAY_AFTER * lookup.keys().len() as u32,
            Action::Lock(_) | Action::Once { .. } => IMPOSED_LIMIT + AFTERLIFE,
            // Its stop can wait for a hang, and others for a lock that its `close` leaves to expire.
            Action::Runner(runner) => runner.lifetime + MAX_HOLD + 60 * SECOND,
            Action::Fault(
                Fault::Pause(length)
                | Fault::Partition(length)
                | Fault::Disconnect(length)
                | Fault::Failover(length),
            ) => length,
            Action::Fault(Fault::Lose(loss)) => loss.longest_delay(),
            Action::Fault(Fault::Promote(promotion)) => promotion.longest_delay(),
            _ => Duration::ZERO,
        };
        let runs = |step: &Step| match step.action {
            Action::Repeat(count) => count,
            _ => 1,
        };
        steps.iter().map(|it| of_step(it) + own_time(&it.body) * runs(it)).sum()
    }

    let slow_lookups: u32 = program.tasks.iter().map(|it| slow_lookups(&it.steps)).sum();
    let recovery = fault.map_or(Duration::ZERO, |_| 2 * program.lease + 15 * SECOND);
    let work: Duration = program.tasks.iter().map(|it| own_time(&it.steps)).sum();
    work + recovery + LOOKUP_TIMEOUT * slow_lookups + SECOND
}

/// Counts the waits that only a long bound may end. [`Mode::Cycle`] checks those that end sooner.
fn slow_lookups(steps: &[Step]) -> u32 {
    let is_lookup = |step: &Step| matches!(step.action, Action::Lookup(_));
    let may_block = |step: &Step| match step.action {
        Action::Lock(_) | Action::Once { .. } | Action::Lookup(_) => true,
        _ => step.fault() == Some(Fault::Hang),
    };
    let of_step = |step: &Step| match &step.action {
        Action::Lock(_) | Action::Once { .. } | Action::Runner(_) => count(&step.body, is_lookup),
        Action::Lookup(_) => count(&step.body, may_block),
        _ => slow_lookups(&step.body),
    };
    steps.iter().map(of_step).sum()
}

fn set_max_idle(world: &World, limit: Duration) {
    for client in &world.clients {
        let keyed = &mut client.caches.lock().unwrap().keyed;
        *keyed = keyed.clone().max_idle(limit);
    }
}

async fn check_that_idle_entries_expire(world: &Arc<World>, limit: Duration, bound: Duration) {
    let has_ended = eventually(bound, || Arc::strong_count(world) == 1).await;
    let detail = || "a load or write never ends".to_owned();
    world.observer().check(Property::TasksFinish, has_ended, detail);
    // Until its last load has ended, the program can replace a cache with one that has no limit.
    set_max_idle(world, limit);
    sleep(limit + limit / 2 + SECOND).await;
    for client in world.clients.iter().filter(|it| it.state.get().close_called_at.is_none()) {
        let count = client.caches.lock().unwrap().keyed.entry_count();
        let detail = || format!("{} keeps {count} idle entries", client.id);
        world.observer().check(Property::IdleEntriesExpire, count == 0, detail);
    }
}

async fn check_that_nothing_is_left(world: &Arc<World>, bound: Duration) {
    let is_open = |id: &str| {
        let client = world.clients.iter().find(|client| client.id == id);
        client.is_some_and(|client| !client.state.get().is_impaired)
    };
    let remaining_hold = |is_due: IsDue| {
        (0..CLIENTS).for_each(|client| world.drop_caches(client));
        NAMES.iter().find_map(|name| {
            let lock = world.nodes.iter().find_map(|it| it.inspect(name))?;
            let mut tickets = lock.holders.into_iter().chain(lock.waiters);
            tickets.find(|it| {
                is_open(&it.client)
                    && is_due(name, &it.ticket)
                    && !world.has_missed_release(&it.ticket)
            })
        })
    };
    // Loads and writes outlive their callers. Each has a reference to the world.
    let is_working = || Arc::strong_count(world) > 1;
    eventually(bound, || !is_working()).await;
    let detail = || "a load or write never ends".to_owned();
    world.observer().check(Property::TasksFinish, !is_working(), detail);

    let deadline = Instant::now() + world.lease;
    let check_release = async |is_due: IsDue| {
        let time_left = deadline - Instant::now();
        let is_released = eventually(time_left, || remaining_hold(is_due).is_none()).await;
        let detail = || format!("{:?} is not released", remaining_hold(is_due));
        world.observer().check(Property::NothingIsLeft, is_released, detail);
    };
    check_release(|lock, ticket| CoveredHold::parse(lock, ticket).is_none()).await;
    // Unless a writer waits, a cache's entries are released only when the server has time.
    world.nodes.iter().for_each(|node| node.set_delay(Delay::Even));
    check_release(|_, _| true).await;

    join_all((0..CLIENTS).map(|client| world.close(client))).await;
    let tasks = || Handle::current().metrics().num_alive_tasks();
    let is_connected = |id| world.nodes.iter().any(|it| !it.connection(id).is_closed());
    let is_gone = || tasks() == 0 && !world.clients.iter().any(|it| is_connected(&it.id));
    let is_gone = eventually(SECOND, is_gone).await;
    let detail = || format!("closed clients have {} tasks, or a connection", tasks());
    world.observer().check(Property::NothingIsLeft, is_gone, detail);
}

async fn eventually(limit: Duration, condition: impl Fn() -> bool) -> bool {
    let (started, mut delay) = (Instant::now(), SECOND / 50);
    while started.elapsed() < limit && !condition() {
        sleep(delay).await;
        delay = SECOND.min(delay * 4);
    }
    condition()
}
