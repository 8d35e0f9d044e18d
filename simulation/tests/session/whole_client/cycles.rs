//! No silent hang: a cycle of calls is logged, and a program that ends logs none.
//!
//! The other programs give each lock that is out of order a timeout. These recursions have none, so
//! many of them hang.

mod overtaking;

use std::iter::repeat_with;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::{BoxFuture, join_all};
use simulation::seeds;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use self::overtaking::Overtaking;
use super::coverage::Coverage;
use super::program::Target;
use crate::fleet::{Client, FAR, Fleet, NEAR, Outcome};
use crate::locks::Lock;
use crate::protocol::Kind;
use crate::{MILLI, SECOND, one_in, pick};

const DEFAULT_PROGRAMS: u64 = 300;

/// The manual's bound for the warning, from the start of the wait that closes the cycle.
const WARNING_BOUND: Duration = Duration::from_secs(15);

/// A program hangs if it has done no work for this long. A multi-lock can take a while to back off.
const HANG_TIME: Duration = Duration::from_secs(60);

/// Long enough to make every waiting call look for a cycle, and too short to fail one.
const OUTAGE: Duration = Duration::from_secs(7);

#[derive(Debug)]
struct Program {
    round_trip: Duration,
    clients: usize,
    disturbance: Option<Disturbance>,
    /// The clients take them in turn.
    tasks: Vec<Call>,
}

#[derive(Clone, Copy, Debug)]
enum Disturbance {
    Reconnect { after: Duration },
    Stall { after: Duration },
}

#[derive(Clone, Debug)]
struct Call {
    targets: Vec<Target>,
    is_write: bool,
    work: Duration,
    /// They run concurrently, after the work.
    callees: Vec<Call>,
}

#[derive(Clone, Copy, PartialEq, Debug)]
enum Ending {
    Quiet,
    FalseAlarm,
    /// It has warned, and ended after a reader had passed a writer. See [`overtaking`].
    BrokenCycle,
    LoggedHang,
    SilentHang,
}

/// When the latest work or disturbance ends.
#[derive(Clone)]
struct BusyUntil(Arc<Mutex<Instant>>);

impl BusyUntil {
    fn extend(&self, length: Duration) {
        let mut end = self.0.lock().unwrap();
        *end = (Instant::now() + length).max(*end);
    }

    fn idle_time(&self) -> Duration {
        self.0.lock().unwrap().elapsed()
    }
}

impl Program {
    fn generate() -> Self {
        let (max_callees, after) = (pick(&[1, 2, 2]), fastrand::u32(..20_000) * MILLI);
        let disturbances = [
            Disturbance::Reconnect { after },
            Disturbance::Stall { after },
        ];
        let (round_trip, clients) = (pick(&[NEAR, NEAR, FAR]), fastrand::usize(1..=3));
        let disturbance = one_in(3).then(|| pick(&disturbances));
        let task = || Call::generate(pick(&[1, 2, 2, 3]), max_callees);
        Self {
            round_trip,
            clients,
            disturbance,
            tasks: repeat_with(task).take(fastrand::usize(1..=4)).collect(),
        }
    }

    #[tokio::main(flavor = "current_thread", start_paused = true)]
    async fn run(&self, log: &Arc<Coverage>) -> Ending {
        let (fleet, earlier) = (Fleet::new(self.round_trip), log.cycle_warnings());
        let (clients, busy) = (fleet.clients(self.clients), Arc::new(Instant::now().into()));
        let (busy, mut tasks) = (BusyUntil(busy), JoinSet::new());
        let outage_end = self.disturbance.map(|it| Instant::now() + it.delay() + OUTAGE);
        let overtaking = Overtaking::new(outage_end, log);
        for (task, client) in self.tasks.iter().zip(clients.iter().cycle()) {
            tasks.spawn(task.clone().run(client.clone(), busy.clone(), overtaking.clone()));
        }
        if let Some(disturbance) = self.disturbance {
            disturbance.strike(&fleet).await;
            busy.extend(Duration::ZERO);
        }
        let mut is_logged_in_time = false;
        while !tasks.is_empty() && busy.idle_time() < HANG_TIME {
            is_logged_in_time |= busy.idle_time() < WARNING_BOUND && log.cycle_warnings() > earlier;
            sleep(SECOND).await;
            while let Some(result) = tasks.try_join_next() {
                let _ = result.expect("a task panicked");
            }
        }
        let ending = match tasks.is_empty() {
            true if log.cycle_warnings() == earlier => Ending::Quiet,
            true if overtaking.excuses_every_warning() => Ending::BrokenCycle,
            true => Ending::FalseAlarm,
            false if is_logged_in_time => Ending::LoggedHang,
            false => Ending::SilentHang,
        };
        drop(tasks);
        fleet.close().await;
        ending
    }
}

impl Disturbance {
    fn delay(self) -> Duration {
        let (Self::Reconnect { after } | Self::Stall { after }) = self;
        after
    }

    async fn strike(self, fleet: &Fleet) {
        match self {
            Self::Reconnect { after } => sleep(after).then(|()| fleet.reconnect(OUTAGE)).await,
            Self::Stall { after } => {
                sleep(after).await;
                fleet.server.stall(OUTAGE);
                sleep(OUTAGE).await;
            }
        }
    }
}

impl Call {
    fn generate(depth: u32, max_callees: usize) -> Self {
        let target = || {
            let name = pick(&["a", "b", "c", "rw", "rw"]);
            let kind = match name {
                "rw" => pick(&[Kind::Read, Kind::Write]),
                "c" => Kind::Fair,
                _ => Kind::Exclusive,
            };
            Target { name, kind }
        };
        let mut targets = Vec::from_iter(repeat_with(target).take(1 + usize::from(one_in(10))));
        targets.dedup_by_key(|target| target.name);
        let callees = match depth == 0 || one_in(4) {
            true => 0,
            false => fastrand::usize(1..=max_callees),
        };
        Self {
            targets,
            is_write: fastrand::bool(),
            work: pick(&[1, 300, 3000, 12_000]) * MILLI,
            callees: repeat_with(|| Self::generate(depth - 1, max_callees)).take(callees).collect(),
        }
    }

    /// A callee that writes within a read lock fails, and its caller goes on.
    fn run(
        self,
        client: Client,
        busy: BusyUntil,
        overtaking: Arc<Overtaking>,
    ) -> BoxFuture<'static, Outcome> {
        let lock = match &*self.targets {
            [target] => client.lock(target.kind, target.name),
            targets => Lock::all(targets.iter().map(|it| client.lock(it.kind, it.name))),
        };
        let waiter = overtaking.wait(&self.targets);
        let work = async move {
            overtaking.enter(waiter);
            busy.extend(self.work);
            sleep(self.work).await;
            let run = |callee: Self| callee.run(client.clone(), busy.clone(), overtaking.clone());
            join_all(self.callees.into_iter().map(run)).await;
            Ok(())
        };
        match self.is_write {
            true => lock.call_to_completion(|_| work).boxed(),
            false => lock.call(|_| work).boxed(),
        }
    }
}

#[test]
fn program_warns_if_and_only_if_it_hangs() {
    let (seeds, log) = (seeds(DEFAULT_PROGRAMS), Arc::<Coverage>::default());
    let _counting = log.install();
    let (mut quiet, mut logged, mut excused, mut failed) = (0, 0, 0, Vec::new());
    for seed in seeds.clone() {
        fastrand::seed(seed);
        let program = Program::generate();
        match program.run(&log) {
            Ending::Quiet => quiet += 1,
            Ending::LoggedHang => logged += 1,
            Ending::BrokenCycle => excused += 1,
            ending @ (Ending::FalseAlarm | Ending::SilentHang) => {
                println!("LOCKWRIGHT_SEED={seed} {ending:?} {program:?}");
                failed.push(seed);
            }
        }
    }
    println!("seeds {seeds:?}: {quiet} end quietly, {logged} hang and warn, {excused} are excused");
    assert!(failed.is_empty(), "failed seeds: {failed:?}");
    let is_full_sample = seeds.end - seeds.start >= DEFAULT_PROGRAMS;
    assert!(
        quiet.min(logged) >= DEFAULT_PROGRAMS / 10 || !is_full_sample,
        "too few programs end, or too few hang"
    );
    assert!(
        excused <= quiet / 25 || !is_full_sample,
        "too many warnings are excused"
    );
}

fn call(name: &'static str, kind: Kind, work: Duration, callees: Vec<Call>) -> Call {
    Call {
        targets: vec![Target { name, kind }],
        is_write: false,
        work,
        callees,
    }
}

/// Few generated programs have waits that resemble a cycle for long enough.
#[test]
fn long_waits_without_a_cycle_log_nothing() {
    let slow = |name| call(name, Kind::Exclusive, 2 * WARNING_BOUND, Vec::new());
    let hold = |name, callees| call(name, Kind::Exclusive, SECOND, callees);
    let nest = |outer, inner| hold(outer, vec![hold(inner, Vec::new())]);
    let chain = vec![nest("d", "a"), nest("a", "b"), nest("b", "c"), slow("c")];
    // The second sibling waits only for the first, although the third is also within `a`.
    let siblings = vec![slow("a"), nest("b", "a"), nest("c", "b")];
    let turns = vec![hold("a", siblings), nest("d", "a")];

    let log = Arc::<Coverage>::default();
    let _counting = log.install();
    for tasks in [chain, turns] {
        fastrand::seed(0);
        let program = Program {
            round_trip: NEAR,
            clients: tasks.len(),
            disturbance: None,
            tasks,
        };
        assert_eq!(program.run(&log), Ending::Quiet, "{program:?}");
    }
}

/// Few generated programs need this excuse.
#[test]
fn outage_ends_a_cycle_through_a_queued_writer() {
    let callee = |name, kind| vec![call(name, kind, MILLI, Vec::new())];
    let mut program = Program {
        round_trip: NEAR,
        clients: 3,
        disturbance: None,
        tasks: vec![
            call("rw", Kind::Read, SECOND, callee("a", Kind::Exclusive)),
            call("a", Kind::Exclusive, SECOND, callee("rw", Kind::Read)),
            call("b", Kind::Exclusive, SECOND / 2, callee("rw", Kind::Write)),
        ],
    };
    let log = Arc::<Coverage>::default();
    let _counting = log.install();
    fastrand::seed(0);
    assert_eq!(program.run(&log), Ending::LoggedHang);
    program.disturbance = Some(Disturbance::Reconnect { after: 20 * SECOND });
    assert_eq!(program.run(&log), Ending::BrokenCycle);
}

/// A stall ends this program's cycle while the last reply of a search is on its way.
#[test]
fn search_can_report_a_cycle_that_has_just_ended() {
    let log = Arc::<Coverage>::default();
    let _counting = log.install();
    fastrand::seed(2_890_889_276_310);
    assert_eq!(Program::generate().run(&log), Ending::BrokenCycle);
}
