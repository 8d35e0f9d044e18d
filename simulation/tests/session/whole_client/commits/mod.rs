//! One write of cached keys, with a fault at its commit, while two other clients keep looking them up.
//!
//! No value expires here. After `Ok`, every lookup that begins must see the commit. After any other end of
//! the write, that must hold from [`RECOVERY`] after the commit. No fault excuses an old value.

mod database;

use std::error::Error;
use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use simulation::seeds;
use tokio::time::{Instant, sleep, timeout};

use self::database::{Database, Stage};
use super::coverage::Coverage;
use super::observer::Property;
use super::program::{KEYS, Mode, Program, SICK_CLIENT as WRITER};
use super::signal::Signal;
use super::world::World;
use crate::cache::Cache;
use crate::error::LockError;
use crate::fleet::LEASE;
use crate::locks::Lock;
use crate::protocol::Kind;
use crate::{MILLI, SECOND, one_in, pick, up_to};

const SCENARIOS: u64 = 100;

/// Covers an outage, and then a slow load for each round of invalidations.
const RECOVERY: Duration = Duration::from_secs(80);

const BRANCHES: [&str; 3] = [
    "a transaction invalidates its keys once more",
    "a transaction returns before its invalidations",
    "repeating an invalidation",
];

type Outcome = Result<(), Box<dyn Error + Send + Sync>>;

#[derive(Clone, Copy, Debug)]
struct Scenario {
    form: Form,
    fault: Fault,
    /// The fault occurs this long after the write has reached `stage`.
    delay: Duration,
    stage: Stage,
    commit_time: Duration,
    load_times: [Duration; KEYS.len()],
    /// The value of each key is built from that of the next.
    is_nested: bool,
    round_trip: Duration,
    shards: usize,
}

#[derive(Clone, Copy, PartialEq, Debug)]
enum Form {
    /// A transaction locks this many keys first, and its work invalidates the others.
    Transaction { locked: usize },
    /// Its work invalidates so many keys that the cache is cleared.
    Bulk,
    /// `call` under the write lock of all keys.
    Call,
}

#[derive(Clone, Copy, PartialEq, Debug)]
enum Fault {
    None,
    HangUp,
    Kill,
    Disconnect(Duration),
    Partition(Duration),
    Failover(Duration),
    ReaderPartition(Duration),
}

/// What the tasks of one scenario share.
#[derive(Clone)]
struct Run {
    scenario: Scenario,
    world: Arc<World>,
    database: Database,
    /// A lookup that begins from then on must see the commit.
    fresh_from: Arc<Signal<Option<Instant>>>,
}

fn generate() -> Scenario {
    let outage = pick(&[SECOND, 7 * SECOND, 40 * SECOND]);
    let mut scenario = Scenario {
        form: match fastrand::u32(..6) {
            0 => Form::Bulk,
            _ => Form::Transaction {
                locked: pick(&[0, 0, 1, KEYS.len()]),
            },
        },
        fault: pick(&[
            Fault::None,
            Fault::HangUp,
            Fault::Kill,
            Fault::Kill,
            Fault::Disconnect(outage),
            Fault::Partition(outage),
            Fault::Failover(outage),
            Fault::ReaderPartition(outage),
        ]),
        delay: pick(&[Duration::ZERO, up_to(5 * MILLI), up_to(SECOND)]),
        stage: pick(&[Stage::WorkEnded, Stage::CommitSent, Stage::Committed]),
        commit_time: pick(&[MILLI, 20 * MILLI, 800 * MILLI]),
        load_times: KEYS.map(|_| pick(&[MILLI, MILLI, 400 * MILLI, 7 * SECOND])),
        is_nested: false,
        round_trip: pick(&[MILLI, 40 * MILLI]),
        shards: pick(&[1, 1, 2]),
    };
    if one_in(8) {
        (scenario.form, scenario.fault) = (Form::Call, Fault::HangUp);
        (scenario.stage, scenario.delay) = (Stage::CommitSent, Duration::ZERO);
    } else if matches!(scenario.fault, Fault::None | Fault::HangUp) && one_in(3) {
        scenario.commit_time = 25 * SECOND; // the result is `CommitUnknown`
    } else {
        // Nested values can need several rounds, which take a writer that reaches the server.
        let reaches_server = matches!(
            scenario.fault,
            Fault::None | Fault::HangUp | Fault::ReaderPartition(_)
        );
        scenario.is_nested = reaches_server && !one_in(4);
    }
    scenario
}

fn key(index: usize) -> &'static str {
    &KEYS[index]["c:".len()..]
}

impl Run {
    fn cache(&self, client: usize) -> Cache<u64> {
        let caches = self.world.clients[client].caches.lock().unwrap();
        caches.keyed.clone().max_age(Duration::MAX)
    }

    /// Returns the oldest version that has gone into the value.
    fn look_up(&self, client: usize, index: usize) -> BoxFuture<'static, Option<u64>> {
        let (run, cache) = (self.clone(), self.cache(client));
        let load = move || async move {
            let mut version = run.database.version();
            if run.scenario.is_nested && index + 1 < KEYS.len() {
                version = version.min(run.look_up(client, index + 1).await.ok_or(())?);
            }
            sleep(run.scenario.load_times[index]).await;
            Ok::<_, ()>(version)
        };
        async move { cache.get_with(key(index), load).await.ok().map(|it| *it) }.boxed()
    }

    async fn check_lookup(&self, client: usize, index: usize) -> Option<u64> {
        let is_due = self.fresh_from.get().is_some_and(|time| time <= Instant::now());
        let version = self.look_up(client, index).await?;
        let detail = || format!("client {client} has the old value of {}", KEYS[index]);
        self.world
            .observer()
            .check(Property::Freshness, version == 1 || !is_due, detail);
        Some(version)
    }

    /// Some lookups begin while an earlier one still loads, and half of the entries are evicted soon.
    async fn keep_reading(self, client: usize, index: usize) {
        let is_evicted = one_in(2);
        loop {
            let run = self.clone();
            tokio::spawn(async move { run.check_lookup(client, index).await });
            let is_near_commit = self.fresh_from.get().is_none();
            sleep(up_to(if is_near_commit {
                SECOND / 2
            } else {
                8 * SECOND
            }))
            .await;
            if is_evicted && self.database.stage.get() == Stage::Idle {
                self.cache(client).invalidate_locally(key(index));
            }
        }
    }

    async fn write(&self) -> Outcome {
        let (cache, database) = (self.cache(WRITER), &self.database);
        let keys = |count| cache.write_all((0..count).map(key));
        let job = Lock::new(
            Kind::Exclusive,
            [self.world.clients[WRITER].table.entry("a".into())],
        );
        let (lock, further_keys) = match self.scenario.form {
            Form::Call => {
                let commit = async |_| Ok(database.send_commit().await?);
                return keys(KEYS.len()).call(commit).await;
            }
            Form::Transaction { locked: 0 } => (job, 0),
            Form::Transaction { locked } => (keys(locked), 0),
            Form::Bulk => (job, 1000),
        };
        let names = (0..KEYS.len()).map(|it| key(it).to_owned());
        let names = Vec::from_iter(names.chain((0..further_keys).map(|it| format!("r{it}"))));
        lock.transaction(database, async |_| {
            for name in &names {
                cache.invalidate_everywhere(name).await?;
            }
            database.advance_to(Stage::WorkEnded);
            Ok(())
        })
        .await
    }

    /// Completes if the write's caller is gone.
    async fn cause_fault(&self) {
        let (world, scenario) = (&self.world, self.scenario);
        self.database.reached(scenario.stage).await;
        if !scenario.delay.is_zero() {
            sleep(scenario.delay).await;
        }
        match scenario.fault {
            Fault::None => {}
            Fault::HangUp => return,
            Fault::Kill => {
                *self.database.is_cut_off.lock().unwrap() = true;
                return world.kill(WRITER);
            }
            Fault::Disconnect(length) => world.disconnect(WRITER, length),
            Fault::Partition(length) => world.partition(WRITER, length),
            Fault::Failover(length) => world.fail_over(length),
            Fault::ReaderPartition(length) => world.partition(0, length),
        }
        pending().await
    }

    fn require_fresh_from(&self, time: Instant) {
        self.fresh_from
            .update(|from| *from = Some(from.map_or(time, |it| it.min(time))));
    }

    async fn check_outcome(&self, outcome: Option<Outcome>) {
        let error = match &outcome {
            Some(Ok(())) => return self.require_fresh_from(Instant::now()),
            Some(Err(error)) => error.downcast_ref::<LockError>(),
            None => return,
        };
        let is_documented = match error {
            Some(LockError::CommitUnknown { .. }) => self.scenario.commit_time > 16 * SECOND,
            Some(LockError::Unavailable(_)) => {
                sleep(SECOND).await;
                let is_healthy = matches!(self.scenario.fault, Fault::None | Fault::HangUp);
                !is_healthy && self.database.stage.get() < Stage::CommitSent
            }
            _ => false,
        };
        let detail = || format!("the write has returned {outcome:?}");
        self.world.observer().check(Property::DocumentedError, is_documented, detail);
    }

    async fn check_all_lookups(&self) {
        let lookups = (0..WRITER).flat_map(|client| (0..KEYS.len()).map(move |it| (client, it)));
        let lookups = lookups.map(|(client, index)| self.check_lookup(client, index));
        futures_util::future::join_all(lookups).await;
    }
}

#[tokio::main(flavor = "current_thread", start_paused = true)]
async fn run(scenario: Scenario) -> Option<String> {
    let mut program = Program::new(Mode::Nesting, LEASE, Vec::new());
    (program.round_trips, program.shards) = ([scenario.round_trip; 3], scenario.shards);
    let fenced = match scenario.form {
        Form::Transaction { locked } => locked.max(1),
        Form::Bulk | Form::Call => 1,
    };
    let run = Run {
        scenario,
        world: World::new(&program, None),
        database: Database::new(scenario.commit_time, fenced),
        fresh_from: Arc::default(),
    };
    for client in 0..WRITER {
        (0..KEYS.len()).for_each(|index| _ = tokio::spawn(run.clone().keep_reading(client, index)));
    }
    let watcher = run.clone();
    tokio::spawn(async move {
        watcher.database.reached(Stage::Committed).await;
        let committed_at = Instant::now();
        sleep(5 * SECOND).await;
        watcher.require_fresh_from(committed_at + RECOVERY);
    });
    sleep(up_to(10 * SECOND)).await;

    let outcome = tokio::select! {
        biased;
        () = run.cause_fault() => None,
        outcome = timeout(4 * RECOVERY, run.write()) => Some(outcome.expect("the write ends")),
    };
    run.check_outcome(outcome).await;
    run.check_all_lookups().await;
    sleep(scenario.commit_time + RECOVERY + 10 * SECOND).await;
    for index in 0..KEYS.len() {
        let (version, stored) = (run.check_lookup(0, index).await, run.database.version());
        let detail = || format!("the last lookup has returned {version:?}");
        run.world.observer().check(Property::Freshness, version == Some(stored), detail);
    }
    let violation = run.world.observer().violation.take();
    violation.map(|it| format!("{:?} {}", it.property, it.detail))
}

#[test]
fn no_fault_at_a_commit_leaves_an_old_value() {
    let (seeds, coverage) = (seeds(SCENARIOS), Arc::new(Coverage::of(&BRANCHES)));
    let (is_full_sample, _counting) = (seeds.end - seeds.start >= SCENARIOS, coverage.install());
    let failures = seeds.filter_map(|seed| {
        fastrand::seed(seed);
        let scenario = generate();
        Some(format!(
            "LOCKWRIGHT_SEED={seed} violates {}\n{scenario:?}",
            run(scenario)?
        ))
    });
    let failures = Vec::from_iter(failures);
    assert!(failures.is_empty(), "{}", failures.join("\n"));
    for (branch, count) in coverage.counts() {
        println!("{count:9} times: {branch}");
        assert!(
            count > 0 || !is_full_sample,
            "no scenario reaches {branch:?}"
        );
    }
}
