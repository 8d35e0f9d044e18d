//! A fair waiter is not passed by a later one, even if the server has lost the queue.
//!
//! Jobs queue one by one behind a gate, and one fault strikes while they run. The only jobs that may be
//! passed are those of the manual's exceptions that can occur here: their runner is still away, or it
//! has relaxed its rechecks and has yet to notice a deletion, or has let a hold from a snapshot expire, or
//! still runs a job that a snapshot has put back into the queue. The queue must also keep moving.

mod returns;

use std::collections::{BTreeMap, BTreeSet};
use std::num::NonZeroU32;
use std::ops::Range;
use std::sync::{Arc, Mutex};
use std::time::{Duration, UNIX_EPOCH};

use futures_util::future::join_all;
use simulation::database::Keys;
use simulation::seeds;
use tokio::task::{self, JoinHandle};
use tokio::time::{Instant, sleep, timeout};

use super::coverage::Coverage;
use crate::engine::{LockTable, RETRY_DELAY};
use crate::epochs::Hosting;
use crate::error::LockError;
use crate::history::connect;
use crate::locks::Lock;
use crate::node::{CLUSTER, Node, POLLING, SENTINEL};
use crate::protocol::timing::{GATE, GRACE_PERIOD, RECHECK_INTERVAL, RELAXED_RECHECK_INTERVAL};
use crate::protocol::{Capabilities, HANDOFF_LEASE, Kind};
use crate::uneven::Delay;
use crate::{MILLI, SECOND, one_in, pick, up_to};

/// In a full sample, each fault must leave this share of the jobs without an excuse for being passed.
const MIN_BOUND_PERCENT: usize = 50;
const REGULAR_SCENARIOS: u64 = 240;
const LEASE: Duration = Duration::from_secs(30);
const DRAIN_TIME: Duration = Duration::from_secs(600);
/// After an outage, the clients reconnect within this time.
const RECONNECT_TIME: Duration = Duration::from_secs(1);

/// How the waiters repeat their requests.
#[derive(Clone, Copy, PartialEq, Debug)]
enum Rechecks {
    Regular,
    /// As on a cluster, in clients that wait for very many names.
    Relaxed,
    Polling,
}

impl Rechecks {
    fn capabilities(self) -> Capabilities {
        match self {
            Self::Regular => SENTINEL.capabilities(),
            Self::Relaxed => Capabilities {
                max_names_at_full_rate: 0,
                ..CLUSTER.capabilities()
            },
            Self::Polling => POLLING.capabilities(),
        }
    }

    fn longest_interval(self) -> Duration {
        match self {
            Self::Regular | Self::Polling => RECHECK_INTERVAL,
            Self::Relaxed => RELAXED_RECHECK_INTERVAL,
        }
    }

    /// A client that polls is not told of the finished jobs in an old snapshot. Each of their holds
    /// expires and evicts that client's waiters, which return to their positions only once.
    fn keeps_order_through(self, fault: Fault) -> bool {
        self != Self::Polling || fault != Fault::Outage(Data::OldSnapshot)
    }

    /// Returns a part of the message that shows such a recheck.
    fn branch(self) -> &'static str {
        match self {
            Self::Regular => "a waiter backs off",
            Self::Relaxed => "a relaxed recheck is due",
            Self::Polling => "a waiter polls",
        }
    }
}

#[derive(Clone, Copy, PartialEq, Debug)]
enum Primitive {
    Lock,
    Pool,
    ReadWrite,
}

#[derive(Clone, Copy, PartialEq, Debug)]
enum Fault {
    /// Every connection drops for a while.
    Outage(Data),
    /// The server loses its data, and no connection drops.
    Flush,
    /// Somebody deletes the lock's keys. The epoch goes on, so no client is told.
    Deletion,
    /// The first runner is disconnected for a while.
    Absence,
    /// The first runner never returns.
    Crash,
}

/// What the server has after an outage.
#[derive(Clone, Copy, PartialEq, Debug)]
enum Data {
    All,
    OldSnapshot,
    Nothing,
}

const FAULTS: [Fault; 7] = [
    Fault::Outage(Data::All),
    Fault::Outage(Data::OldSnapshot),
    Fault::Outage(Data::Nothing),
    Fault::Flush,
    Fault::Deletion,
    Fault::Absence,
    Fault::Crash,
];

#[derive(Clone, Copy, Debug)]
struct Job {
    runner: usize,
    started: Option<Instant>,
    /// From the grant until the start.
    handoff: Duration,
    length: Duration,
}

struct Site {
    node: Arc<Node>,
    runners: Vec<Arc<LockTable>>,
    primitive: Primitive,
    rechecks: Rechecks,
    delay: Delay,
    /// In the order in which they have queued.
    jobs: Arc<Mutex<Vec<Job>>>,
    tasks: Vec<JoinHandle<Result<(), LockError>>>,
}

/// What a fault allows.
struct Aftermath {
    ended_at: Instant,
    /// From the start of the fault until every failed request has been repeated.
    retries: Range<Instant>,
    /// How many jobs had left the server's queue before the fault.
    granted_before: usize,
    /// The runners whose jobs may be passed, until `excused_until`.
    excused: BTreeSet<usize>,
    excused_until: Instant,
    /// When a runner has let a hold or a grace period expire. That evicts its waiters, which return only once.
    evicted_at: BTreeMap<usize, Instant>,
    max_idle: Duration,
}

impl Aftermath {
    /// A running job that a snapshot has put back into the queue sends no sign of life as the head. If it
    /// outlasts the grace period, the other waiters of its runner are evicted.
    fn evict_behind_running_jobs(&mut self, in_snapshot: &[Job]) {
        let earliest = self.ended_at - RECONNECT_TIME + GRACE_PERIOD;
        for job in in_snapshot {
            if job
                .started
                .is_some_and(|it| it < self.retries.start && it + job.length > earliest)
            {
                let evicted_at = self.evicted_at.entry(job.runner).or_insert(earliest);
                *evicted_at = earliest.min(*evicted_at);
            }
        }
    }

    /// Returns whether a later job whose turn comes at `turn` may pass `job`.
    fn excuses(&self, job: &Job, turn: Instant) -> bool {
        (self.excused.contains(&job.runner) && turn < self.excused_until)
            || self.evicted_at.get(&job.runner).is_some_and(|&at| turn >= at)
    }
}

/// How much of the order was checked.
#[derive(Clone, Copy, Default)]
struct Tally {
    /// The jobs that had not started before the fault.
    waiting: usize,
    /// Those among them that had no excuse for being passed when their turn came.
    bound: usize,
}

impl Tally {
    fn add(&mut self, jobs: &[Job], aftermath: &Aftermath) {
        for job in jobs {
            if job.started.is_none_or(|start| start >= aftermath.retries.start) {
                self.waiting += 1;
                self.bound +=
                    usize::from(job.started.is_some_and(|it| !aftermath.excuses(job, it)));
            }
        }
    }
}

fn runner_of(ticket: &str) -> usize {
    ticket[1..2].parse().unwrap()
}

/// Returns how long ago the server granted the current task's hold.
fn age_of_own_hold(node: &Node) -> Option<Duration> {
    let task = task::id().to_string().parse().ok();
    let hold = node.inspect("a")?.holders.into_iter().find(|hold| hold.task == task)?;
    let now = UNIX_EPOCH + Duration::from_micros(node.server().db.now_us.cast_unsigned());
    now.duration_since(hold.since).ok()
}

impl Site {
    fn new(primitive: Primitive, rechecks: Rechecks, runners: usize) -> Self {
        let node = Node::with_epochs(rechecks.capabilities(), Hosting::default());
        let nodes = [node.clone()];
        Self {
            runners: (0..runners).map(|index| connect(&nodes, index, LEASE)).collect(),
            node,
            primitive,
            rechecks,
            delay: Delay::Even,
            jobs: Arc::default(),
            tasks: Vec::new(),
        }
    }

    fn lock(&self, runner: usize, is_exclusive: bool) -> Lock {
        let lock = |kind| Lock::new(kind, [self.runners[runner].entry("a".to_owned())]).fair();
        match self.primitive {
            Primitive::Lock => lock(Kind::Fair),
            Primitive::Pool => {
                lock(Kind::Semaphore { limit: 3 }).weight(1 + 2 * u32::from(is_exclusive))
            }
            Primitive::ReadWrite => lock(if is_exclusive {
                Kind::Write
            } else {
                Kind::Read
            }),
        }
    }

    /// Returns when the job has queued.
    async fn submit(&mut self, runner: usize, length: Duration) {
        let (lock, jobs, index) = (
            self.lock(runner, one_in(3)),
            self.jobs.clone(),
            self.tasks.len(),
        );
        jobs.lock().unwrap().push(Job {
            runner,
            started: None,
            handoff: Duration::ZERO,
            length,
        });
        let node = self.node.clone();
        self.tasks.push(tokio::spawn(async move {
            let _guard = lock.await?;
            // A fault can erase a hold while its grant is on the way.
            jobs.lock().unwrap()[index].handoff = age_of_own_hold(&node).unwrap_or_default();
            jobs.lock().unwrap()[index].started = Some(Instant::now());
            sleep(length).await;
            Ok(())
        }));
        sleep(10 * MILLI + 2 * self.delay.longest()).await;
    }

    async fn disconnect(&self, runner: usize, length: Duration) {
        let connection = self.node.connection(&format!("c{runner}"));
        self.node.disconnect(&connection);
        sleep(length).await;
        self.node.reconnect(&connection);
    }

    fn delete_lock(&self) {
        self.node.server().db.keys.retain(|key, _| !key.starts_with("{a}"));
    }

    /// Completes when every runner has noticed a loss of data, and may send requests again.
    async fn gates_open(&self) {
        let is_open = |runner: &Arc<LockTable>| {
            let session = &runner.session;
            self.node.epochs().closed_until(&session.config.client_id).is_some()
                && session.backend.accepts_requests()
        };
        let deadline = Instant::now() + self.rechecks.longest_interval() + GATE + SECOND;
        while !self.runners.iter().all(is_open) && Instant::now() < deadline {
            sleep(5 * MILLI).await;
        }
    }

    /// Returns the runners that have a hold on the server that expires within `time`.
    fn runners_with_a_hold_that_expires_within(&self, time: Duration) -> BTreeSet<usize> {
        let holders = self.node.inspect("a").into_iter().flat_map(|lock| lock.holders);
        let expiring = holders.filter(|hold| hold.left < Some(time));
        expiring.map(|hold| runner_of(&hold.ticket)).collect()
    }

    async fn inflict(&self, fault: Fault, snapshot: Keys) -> Aftermath {
        let started_at = Instant::now();
        let waiting = self.node.inspect("a").map_or(0, |lock| lock.waiters.len());
        let length = 500 * MILLI + up_to(7 * SECOND);
        let mut excused = BTreeSet::from([0]);
        let mut max_idle = GRACE_PERIOD;
        let interval = self.rechecks.longest_interval();
        if self.rechecks == Rechecks::Polling && matches!(fault, Fault::Absence | Fault::Crash) {
            // The server cannot tell that a waiter is away, so it hands the lock to that waiter.
            max_idle += HANDOFF_LEASE;
        }
        match fault {
            Fault::Outage(data) => {
                match data {
                    Data::All => {}
                    Data::OldSnapshot => self.node.replace_server(snapshot),
                    Data::Nothing => self.node.replace_server(Keys::new()),
                }
                let gate = if data == Data::All {
                    Duration::ZERO
                } else {
                    GATE
                };
                excused = self
                    .runners_with_a_hold_that_expires_within(length + 2 * RECONNECT_TIME + gate);
                if self.primitive != Primitive::Lock {
                    // Of the jobs that were just granted together, some learn of it only afterwards.
                    excused.extend(
                        self.runners_with_a_hold_that_expires_within(HANDOFF_LEASE + MILLI),
                    );
                }
                let outage = |runner| self.disconnect(runner, length + up_to(RECONNECT_TIME));
                join_all((0..self.runners.len()).map(outage)).await;
                if data != Data::All {
                    self.gates_open().await;
                    max_idle += RETRY_DELAY;
                }
                if data == Data::OldSnapshot {
                    // A client that is still away misses the message about its finished job.
                    max_idle += HANDOFF_LEASE + 2 * interval;
                }
            }
            Fault::Flush => {
                self.node.flush();
                excused.clear();
                self.gates_open().await;
                max_idle += RETRY_DELAY;
            }
            Fault::Deletion => {
                self.delete_lock();
                excused.clear();
                // A relaxed waiter's next recheck can be later than the grace period.
                if self.rechecks == Rechecks::Relaxed {
                    excused.extend(0..self.runners.len());
                }
                max_idle += interval;
            }
            Fault::Absence => self.disconnect(0, length).await,
            Fault::Crash => {
                if !self.runners_with_a_hold_that_expires_within(2 * LEASE).is_disjoint(&excused) {
                    max_idle += LEASE + interval;
                }
                self.node.close(&self.node.connection("c0"));
            }
        }
        let ended_at = Instant::now();
        // A waiter whose request has failed just before the reconnect sleeps before it repeats it.
        let retried_at = match fault {
            Fault::Outage(_) | Fault::Flush | Fault::Absence => ended_at + RETRY_DELAY,
            Fault::Deletion | Fault::Crash => ended_at,
        };
        Aftermath {
            ended_at,
            retries: started_at..retried_at,
            granted_before: self.tasks.len() - waiting,
            excused,
            excused_until: retried_at
                + match fault {
                    Fault::Crash => 3600 * SECOND,
                    Fault::Deletion => interval + self.slack(),
                    Fault::Outage(_) | Fault::Flush | Fault::Absence => self.slack(),
                },
            evicted_at: BTreeMap::new(),
            max_idle,
        }
    }

    /// Returns when each runner has first let a hold of a `finished` ticket expire.
    async fn expiries(&self, finished: &BTreeSet<String>) -> BTreeMap<usize, Instant> {
        let (mut expiries, step) = (BTreeMap::new(), 200 * MILLI);
        while !self.tickets().is_disjoint(finished) {
            for hold in self.node.inspect("a").into_iter().flat_map(|lock| lock.holders) {
                if finished.contains(&hold.ticket) && hold.left <= Some(step) {
                    expiries.entry(runner_of(&hold.ticket)).or_insert(Instant::now());
                }
            }
            sleep(step).await;
        }
        expiries
    }

    /// Returns the holders and the waiters.
    fn tickets(&self) -> BTreeSet<String> {
        let locks = self.node.inspect("a").into_iter();
        let tickets = locks.flat_map(|lock| lock.holders.into_iter().chain(lock.waiters));
        tickets.map(|it| it.ticket).collect()
    }

    /// Allows for three round trips, in which a waiter reconnects, rejoins, and confirms its grant.
    fn slack(&self) -> Duration {
        3 * (10 * MILLI + self.delay.longest())
    }

    /// Returns how long after its grant a job may start.
    fn handoff_time(&self) -> Duration {
        match self.rechecks {
            Rechecks::Regular | Rechecks::Relaxed => self.slack(),
            Rechecks::Polling => RECHECK_INTERVAL + self.slack(),
        }
    }

    /// Returns the jobs, once all have ended. Only those of `failing` may fail.
    async fn finish(&mut self, failing: Option<usize>) -> Result<Vec<Job>, String> {
        let outcomes = timeout(DRAIN_TIME, join_all(self.tasks.drain(..))).await;
        let outcomes = outcomes.map_err(|_| "the queue is stuck")?;
        let jobs = self.jobs.lock().unwrap().clone();
        for (job, outcome) in jobs.iter().zip(outcomes) {
            if let Err(error) = outcome.unwrap()
                && failing != Some(job.runner)
            {
                return Err(format!("{job:?} failed with {error:?}"));
            }
        }
        Ok(jobs)
    }

    fn check_order(&self, jobs: &[Job], aftermath: &Aftermath) -> Result<(), String> {
        for (later, job) in jobs.iter().enumerate() {
            let Some(start) = job.started else { continue };
            // The fault can erase a joint grant that only some of its jobs have heard of.
            let is_handoff_cut = later < aftermath.granted_before
                && start + self.handoff_time() > aftermath.retries.start
                && start < aftermath.retries.start + self.handoff_time();
            // Jobs that are granted together start in any order.
            let slack = match self.primitive {
                Primitive::Lock => Duration::ZERO,
                _ if is_handoff_cut => continue,
                _ if aftermath.retries.contains(&start) => RETRY_DELAY + self.handoff_time(),
                _ => self.handoff_time(),
            };
            // Until it polls, a job does not know that it has passed a runner that was away.
            let turn = match self.rechecks {
                Rechecks::Regular | Rechecks::Relaxed => start,
                Rechecks::Polling => start - job.handoff.min(self.handoff_time()),
            };
            let is_passed = |older: &Job| {
                older.started.is_none_or(|it| it > start + slack) && !aftermath.excuses(older, turn)
            };
            if let Some(older) = jobs[..later].iter().position(is_passed) {
                return Err(format!("job {later} has passed job {older}"));
            }
        }
        Ok(())
    }

    /// Returns for how long no job ran after `since`, not counting the time of ordinary handoffs.
    fn idle_time(&self, jobs: &[Job], since: Instant) -> Duration {
        let runs = jobs
            .iter()
            .filter_map(|job| job.started.map(|start| (start, start + job.length)));
        let (mut idle, mut busy_until) = (Duration::ZERO, since);
        for (start, end) in BTreeSet::from_iter(runs) {
            idle += (start - busy_until).saturating_sub(self.handoff_time());
            busy_until = busy_until.max(end);
        }
        idle
    }
}

#[tokio::main(flavor = "current_thread", start_paused = true)]
async fn run(seed: u64, fault: Fault, rechecks: Rechecks, tally: &mut Tally) -> Result<(), String> {
    fastrand::seed(seed);
    let primitive = pick(&[Primitive::Lock, Primitive::Pool, Primitive::ReadWrite]);
    let mut site = Site::new(primitive, rechecks, fastrand::usize(2..=8));
    if one_in(3) {
        site.delay = Delay::Pauses(50 * MILLI);
        site.node.set_delay(site.delay);
    }
    // Without a reconnect, a waiter that backs off learns of a loss only at its next recheck.
    if !matches!(fault, Fault::Flush | Fault::Deletion) && one_in(2) {
        *site.node.backoff_threshold.lock().unwrap() = NonZeroU32::MIN;
    }
    let runners = site.runners.len();
    let random_job = || {
        (
            fastrand::usize(..runners),
            100 * MILLI + up_to(pick(&[SECOND / 2, 3 * SECOND])),
        )
    };

    let gate = site.lock(runners - 1, true).await.unwrap();
    let (backlog, mut snapshot) = (fastrand::usize(12..40), Keys::new());
    let snapshot_after = fastrand::usize(..backlog);
    for index in 0..backlog {
        let (runner, length) = random_job();
        site.submit(runner, length).await;
        if index == snapshot_after {
            snapshot = site.node.snapshot();
        }
    }
    sleep(up_to(2 * HANDOFF_LEASE)).await;
    let mut finished = site.tickets();
    drop(gate);
    sleep(up_to(3 * SECOND)).await;

    for waiter in site.node.inspect("a").into_iter().flat_map(|lock| lock.waiters) {
        finished.remove(&waiter.ticket);
    }
    let mut aftermath = site.inflict(fault, snapshot).await;
    // A newcomer cannot know of the waiters that have yet to notice a deletion.
    sleep(
        if fault == Fault::Deletion {
            rechecks.longest_interval()
        } else {
            aftermath.retries.end - aftermath.ended_at
        } + site.slack(),
    )
    .await;
    for _ in 0..3 {
        site.submit(runners - 1, random_job().1).await;
    }

    // Only a recheck tells a runner of a finished job's hold, and a relaxed one can come too late.
    if rechecks == Rechecks::Relaxed && fault == Fault::Outage(Data::OldSnapshot) {
        let expiries = timeout(DRAIN_TIME, site.expiries(&finished)).await;
        aftermath.evicted_at = expiries.map_err(|_| "a finished job stays in the queue")?;
    }

    let describe = |violation| format!("{primitive:?}, {fault:?}: {violation}");
    let jobs = site.finish((fault == Fault::Crash).then_some(0)).await.map_err(describe)?;
    if !rechecks.keeps_order_through(fault) {
        return Ok(());
    }
    if fault == Fault::Outage(Data::OldSnapshot) {
        aftermath.evict_behind_running_jobs(&jobs[..=snapshot_after]);
    }
    site.check_order(&jobs, &aftermath).map_err(describe)?;
    tally.add(&jobs, &aftermath);
    let idle = site.idle_time(&jobs, aftermath.ended_at);
    if idle > aftermath.max_idle + site.slack() {
        return Err(describe(format!("the queue was idle for {idle:?}")));
    }
    Ok(())
}

fn check_sample(rechecks: Rechecks, default_scenarios: u64) {
    // A larger sample keeps the proportions of the default one.
    let Range { start, end } = seeds(REGULAR_SCENARIOS);
    let seeds = start..start + ((end - start) * default_scenarios).div_ceil(REGULAR_SCENARIOS);
    let log = Arc::new(Coverage::of(&[rechecks.branch()]));
    let _counting = log.install();
    let mut tallies = [Tally::default(); FAULTS.len()];
    let failure = |seed| {
        let index = seed as usize % FAULTS.len();
        let violation = run(seed, FAULTS[index], rechecks, &mut tallies[index]).err()?;
        Some(format!("LOCKWRIGHT_SEED={seed} {violation}"))
    };
    let failures: Vec<_> = seeds.clone().filter_map(failure).collect();
    assert!(failures.is_empty(), "{}", failures.join("\n"));
    if seeds.end - seeds.start < default_scenarios {
        return;
    }
    for (fault, Tally { waiting, bound }) in FAULTS.iter().zip(tallies) {
        println!("{fault:?}: {bound} of {waiting} jobs had to keep their positions");
        assert!(
            100 * bound > MIN_BOUND_PERCENT * waiting || !rechecks.keeps_order_through(*fault),
            "too many jobs are excused"
        );
    }
    for (branch, count) in log.counts() {
        println!("{count} times: {branch}");
        assert!(count > 0, "no scenario has reached {branch:?}");
    }
}

#[test]
fn fair_waiters_are_not_passed_and_the_queue_keeps_moving() {
    check_sample(Rechecks::Regular, REGULAR_SCENARIOS);
}

#[test]
fn order_holds_with_relaxed_rechecks() {
    check_sample(Rechecks::Relaxed, 60);
}

#[test]
fn order_holds_in_polling_mode() {
    check_sample(Rechecks::Polling, 24);
}

/// Nine readers are granted together, and only four of them poll before the deletion.
#[test]
fn deletion_during_a_joint_handoff_keeps_the_order_of_the_other_jobs() {
    let tally = &mut Tally::default();
    assert_eq!(
        run(1805229435273, Fault::Deletion, Rechecks::Polling, tally),
        Ok(())
    );
}

/// A reader's poll is in flight during the flush, and arrives after another reader's reclaim.
#[test]
fn reader_that_has_not_heard_of_a_flush_passes_no_writer() {
    let tally = &mut Tally::default();
    for seed in [9581014810881, 9581014810902] {
        assert_eq!(run(seed, Fault::Flush, Rechecks::Polling, tally), Ok(()));
    }
}

/// The liveness lease of its evicted head expires when three of the runner's five jobs have returned.
#[test]
fn returning_runner_is_not_evicted_again() {
    let tally = &mut Tally::default();
    assert_eq!(
        run(17522330850340, Fault::Absence, Rechecks::Regular, tally),
        Ok(())
    );
}

/// The snapshot lacks a waiter, which returns. It is then evicted behind its runner's lost job, and joins at the back.
#[test]
fn waiter_behind_a_job_from_a_snapshot_returns_only_once() {
    let (fault, tally) = (Fault::Outage(Data::OldSnapshot), &mut Tally::default());
    assert_eq!(run(1083226557097, fault, Rechecks::Regular, tally), Ok(()));
}

/// A job is granted just before an evicted runner repeats its requests, and polls about 200 ms later.
#[test]
fn job_that_is_granted_before_a_rejoin_may_start_after_it() {
    let tally = &mut Tally::default();
    for seed in [7678012117978, 7678012118284] {
        assert_eq!(run(seed, Fault::Absence, Rechecks::Polling, tally), Ok(()));
    }
}

/// Jobs that join a busy pool get the token of its first holder, so a token does not date a grant.
#[tokio::test(start_paused = true)]
async fn handoff_counts_from_the_grant_of_a_shared_hold() {
    fastrand::seed(0);
    let mut site = Site::new(Primitive::Pool, Rechecks::Regular, 2);
    for index in 0..20 {
        site.submit(index % 2, SECOND + up_to(SECOND)).await;
    }
    for job in site.finish(None).await.unwrap() {
        assert!(
            Duration::ZERO < job.handoff && job.handoff <= site.handoff_time(),
            "{job:?}"
        );
    }
}
