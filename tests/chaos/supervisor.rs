//! Runs the workers against a deployment, injects faults and checks the history.
//!
//! Each round stages a handoff from one worker to another, the victim, and injects one fault. The
//! first worker queues again at once, so it overlaps with the victim if the backend forgets the
//! handoff. The round ends when every task has acquired a lock again.

use std::time::Duration;

use client_support::clients::wait_until_no_locks;
use fastrand::Rng;
use support::time::with_timeout;
use support::worker::{self, Worker};
use tokio::runtime::Runtime;
use tokio::sync::Semaphore;
use tokio::time::sleep;

use crate::deployments::Deployment;
use crate::history::{Actor, History, now};
use crate::resource::Resource;
use crate::schedule::{self, Fault, Round, Target, Timing};
use crate::workload::{self, DIRECTED_TASK, Pace, WorkerConfig};
use crate::{LEASE, MILLI, TASKS, WORKERS, checker};

/// A default run starts no further round after this time.
const BRIEF_RUN: Duration = Duration::from_secs(10);

/// Long enough to indicate a hang rather than a busy machine.
pub const PROGRESS_TIMEOUT: Duration = Duration::from_secs(45);

/// The time allowed for each step of the staged handoff, which a fault may rightly block. Missing
/// it only changes where the fault strikes.
const STAGING_TIME: Duration = Duration::from_millis(200);

/// Limits the deployments that run at once, so that two cores are enough.
static DEPLOYMENT_SLOTS: Semaphore = Semaphore::const_new(3);

/// The body of the test named `test`. Worker processes re-execute it and branch off here.
pub fn run<D: Deployment>(test: &'static str) {
    Runtime::new().expect("start a runtime").block_on(async {
        if let Some(config) = worker::config() {
            let config = serde_json::from_str(&config).expect("a worker configuration");
            return workload::run_worker(config).await;
        }
        let _slot = DEPLOYMENT_SLOTS.acquire().await;
        let fixed_seed = env_number("LOCKWRIGHT_SEED");
        let minutes = env_number("LOCKWRIGHT_CHAOS_MINUTES");
        let time_limit = match (fixed_seed, minutes) {
            (None, None) => BRIEF_RUN,
            _ => Duration::MAX,
        };
        let deadline = now() + Duration::from_secs(60 * minutes.unwrap_or(0));
        for seed in fixed_seed.unwrap_or_else(|| fastrand::u64(..1 << 40)).. {
            println!("{test}: LOCKWRIGHT_SEED={seed}");
            Supervisor::<D>::start(test, seed).await.run(time_limit).await;
            if now() >= deadline {
                break;
            }
        }
    });
}

pub fn env_number(name: &str) -> Option<u64> {
    let text = std::env::var(name).ok()?;
    Some(text.parse().unwrap_or_else(|_| panic!("{name} must be a number, not {text:?}")))
}

struct Supervisor<D> {
    test: &'static str,
    seed: u64,
    rng: Rng,
    workers: Vec<Worker>,
    resource: Resource,
    deployment: D,
}

impl<D: Deployment> Supervisor<D> {
    async fn start(test: &'static str, seed: u64) -> Self {
        let mut supervisor = Self {
            test,
            seed,
            rng: Rng::with_seed(seed),
            workers: Vec::new(),
            resource: Resource::start(),
            deployment: D::start().await,
        };
        supervisor.workers = (0..WORKERS).map(|index| supervisor.start_worker(index)).collect();
        supervisor
    }

    fn start_worker(&mut self, index: usize) -> Worker {
        let config = WorkerConfig {
            index,
            url: self.deployment.url(index),
            resource_port: self.resource.port(),
            workload: D::WORKLOAD,
            pace: Pace::Handoffs,
            seed: self.rng.u64(..),
        };
        Worker::start(
            self.test,
            &serde_json::to_string(&config).expect("serialize the configuration"),
        )
    }

    async fn run(mut self, time_limit: Duration) {
        self.recover().await;
        let started = now();
        for round in schedule::generate(&self.deployment, &mut self.rng) {
            if now() - started > time_limit {
                break;
            }
            println!("{}: at {:.3?}, {round:?}", self.test, now());
            self.run_round(round).await;
        }
        self.shut_down().await;
        let history = self.resource.history();
        let (holds, reads) = (history.holds().count(), history.cached_reads.len());
        println!(
            "{}: checked {holds} holds and {reads} cached reads",
            self.test
        );
    }

    async fn run_round(&mut self, round: Round<D::Fault>) {
        let victim = round.target.victim;
        let releaser = (victim + 1) % WORKERS;
        self.workers[releaser].send("hold");
        self.expect_holder(releaser).await;

        let started = now();
        if let Fault::Server(fault) = round.fault {
            self.deployment.before_handoff(fault);
        }
        self.workers[victim].send("hold");
        sleep(STAGING_TIME).await;
        self.workers[releaser].send("release");
        self.workers[releaser].send("hold");
        if round.timing == Timing::AfterGrant {
            self.wait_for_holder(victim, STAGING_TIME).await;
        }
        self.inject(round.fault, round.target).await;
        if matches!(round.fault, Fault::Server(fault) if D::may_lose_data(fault)) {
            self.resource.history().data_loss.push(started..now());
            // Keep the checker's tolerance from extending into the next round.
            sleep(LEASE).await;
        }

        self.recover().await;
        self.workers[victim].send("release");
        self.expect_holder(releaser).await;
        self.workers[releaser].send("release");
    }

    async fn inject(&mut self, fault: Fault<D::Fault>, target: Target) {
        let Target {
            victim, duration, ..
        } = target;
        match fault {
            Fault::KillWorker => {
                self.workers[victim].kill();
                self.workers[victim] = self.start_worker(victim);
            }
            Fault::PauseWorker => {
                self.workers[victim].signal("STOP");
                sleep(duration).await;
                self.workers[victim].signal("CONT");
            }
            Fault::Network(fault) => fault.inject(self.deployment.paths(victim), duration).await,
            Fault::Server(fault) => self.deployment.inject(fault, target).await,
        }
    }

    /// Gives every task time to acquire a lock, and checks the history so far.
    async fn recover(&self) {
        let started = now();
        self.wait_until(PROGRESS_TIMEOUT, |history| {
            actors().all(|actor| {
                history.latest_hold(actor).is_some_and(|hold| hold.acquired_at > started)
            })
        })
        .await;
        self.resource.history().recoveries.push(started..now());
        self.check();
    }

    /// Stops the workers and asserts that they leave nothing behind.
    async fn shut_down(&mut self) {
        self.workers.iter_mut().for_each(|worker| worker.send("end"));
        for worker in &mut self.workers {
            worker.wait_for("done").await;
        }
        self.check();
        let client = with_timeout("a connection", workload::connect(&self.deployment.url(0))).await;
        // Entries left by crashed workers are removed by the next acquire.
        for lock in workload::all_locks(&client, D::WORKLOAD) {
            drop(
                with_timeout("every lock", lock.lock())
                    .await
                    .expect("the backend has recovered"),
            );
        }
        // The same goes for their holds on the cache as a whole.
        if D::WORKLOAD.has_caches {
            let cache = client.cache::<()>(workload::CACHE, 1);
            with_timeout("the clearing", cache.clear_everywhere())
                .await
                .expect("the backend has recovered");
        }
        wait_until_no_locks(&client).await;
    }

    fn check(&self) {
        let history = self.resource.history();
        let violations = checker::check(&history, &Vec::from_iter(actors()));
        let count = violations.len();
        let examples: String =
            violations.iter().take(5).map(|violation| format!("\n{violation:?}")).collect();
        drop(history); // a panic must not poison the resource's mutex
        assert!(
            count == 0,
            "{count} violations with LOCKWRIGHT_SEED={}:{examples}",
            self.seed
        );
    }

    async fn expect_holder(&self, worker: usize) {
        assert!(
            self.wait_for_holder(worker, PROGRESS_TIMEOUT).await,
            "worker {worker} never acquired the released lock with LOCKWRIGHT_SEED={}",
            self.seed
        );
    }

    /// Returns whether the worker's directed task holds its lock within `limit`.
    async fn wait_for_holder(&self, worker: usize, limit: Duration) -> bool {
        let started = now();
        let actor = Actor {
            worker,
            task: DIRECTED_TASK,
        };
        self.wait_until(limit, |history| {
            history.latest_hold(actor).is_some_and(|hold| hold.held_at > started)
        })
        .await
    }

    async fn wait_until(&self, limit: Duration, condition: impl Fn(&History) -> bool) -> bool {
        let deadline = now() + limit;
        while !condition(&self.resource.history()) {
            if now() > deadline {
                return false;
            }
            sleep(3 * MILLI).await;
        }
        true
    }
}

/// Returns the tasks that run random operations.
pub fn actors() -> impl Iterator<Item = Actor> {
    (0..WORKERS).flat_map(|worker| (0..TASKS).map(move |task| Actor { worker, task }))
}
