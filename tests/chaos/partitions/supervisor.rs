//! Runs the workers against a site, partitions it and checks the history.
//!
//! Besides the random workload, each round stages the two cases that it would rarely meet. The near
//! worker holds a lock from before the partition, for which a far worker waits. And it writes a key
//! that a far worker has cached, and that nobody writes again in that round.

use std::collections::BTreeSet;
use std::mem::take;
use std::time::Duration;

use fastrand::Rng;
use support::worker::{self, Worker};
use tokio::runtime::Runtime;
use tokio::time::sleep;

use super::host::{Host, wait_until};
use super::namespace::Namespace;
use super::plan::{self, FAR_WORKER, Length, NEAR_WORKER, Partition, Shape, Sides};
use super::report::{Outage, grants, summarize};
use super::sites::{Promise, REACTION, Site, Timeline};
use crate::checker::{self, Violation};
use crate::history::{Actor, History, now};
use crate::resource::Resource;
use crate::supervisor::{PROGRESS_TIMEOUT, actors, env_number};
use crate::workload::{self, DIRECTED_TASK, Pace, QUIET_LOCK, WorkerConfig};
use crate::{LEASE, MILLI, WORKERS};

/// The body of the test named `test`. The namespace and its workers re-execute it, and branch off here.
pub fn run(test: &'static str, scenario: impl AsyncFnOnce(Run)) {
    let runtime = || Runtime::new().expect("start a runtime");
    if let Some(config) = worker::config() {
        let config = serde_json::from_str(&config).expect("a worker configuration");
        return runtime().block_on(workload::run_worker(config));
    }
    if let Some(namespace) = Namespace::enter(test) {
        let seed = env_number("LOCKWRIGHT_SEED").unwrap_or_else(|| fastrand::u64(..1 << 40));
        println!("{test}: LOCKWRIGHT_SEED={seed}");
        runtime().block_on(scenario(Run {
            test,
            namespace,
            rng: Rng::with_seed(seed),
        }));
    }
}

pub struct Run {
    test: &'static str,
    namespace: Namespace,
    rng: Rng,
}

impl Run {
    /// Checks one failover, without the limits on time that a slow machine could exceed.
    pub async fn once(self, site: impl Site, shape: Shape) {
        let length = Length::PastFailover(LEASE);
        let mut supervisor = self.supervise(site, 2 * PROGRESS_TIMEOUT).await;
        supervisor.run_round(Partition { shape, length }).await;
        supervisor.finish();
    }

    pub async fn nightly(mut self, site: impl Site) {
        let count = env_number("LOCKWRIGHT_PARTITIONS").unwrap_or(50) as usize;
        let longest = env_number("LOCKWRIGHT_LONGEST_PARTITION").unwrap_or(600);
        let plan = plan::generate(count, Duration::from_secs(longest), &mut self.rng);
        let mut supervisor = self.supervise(site, REACTION).await;
        for partition in plan {
            supervisor.run_round(partition).await;
        }
        supervisor.finish();
    }

    /// `reaction` is the time within which a worker must use servers that are ready.
    pub async fn supervise<S: Site>(self, site: S, reaction: Duration) -> Supervisor<S> {
        let mut supervisor = Supervisor {
            run: self,
            reaction,
            workers: Vec::new(),
            resource: Resource::start(),
            site,
            outages: Vec::new(),
            late_rounds: Vec::new(),
            printed: BTreeSet::new(),
        };
        supervisor.workers = (0..WORKERS).map(|index| supervisor.start_worker(index)).collect();
        supervisor.recover().await;
        supervisor
    }
}

pub struct Supervisor<S> {
    run: Run,
    reaction: Duration,
    workers: Vec<Worker>,
    resource: Resource,
    site: S,
    outages: Vec<Outage>,
    /// The rounds in which a worker was without locks for longer than promised.
    late_rounds: Vec<usize>,
    printed: BTreeSet<String>,
}

/// A partition that has not been healed yet.
struct Split {
    partition: Partition,
    sides: Sides,
    old_primary: Host,
    timeline: Timeline,
}

impl<S: Site> Supervisor<S> {
    fn start_worker(&mut self, index: usize) -> Worker {
        let config = WorkerConfig {
            index,
            url: self.site.url(),
            resource_port: self.resource.port(),
            workload: S::WORKLOAD,
            pace: Pace::Partitions,
            seed: self.run.rng.u64(..),
        };
        let config = serde_json::to_string(&config).expect("serialize the configuration");
        Worker::start_as(Host::worker(index).uid(), self.run.test, &config)
    }

    pub async fn run_round(&mut self, partition: Partition) {
        let split = self.split(partition).await;
        self.heal(split).await;
    }

    /// Starts a partition, and returns when it is due to be healed.
    async fn split(&mut self, partition: Partition) -> Split {
        self.stage().await;
        let old_primary = self.site.primary();
        let sides = self.site.sides(&mut self.run.rng);
        let links = self.site.links(partition.shape, &sides);
        let began = now();
        if partition.shape == Shape::Flapping {
            for _ in 0..3 {
                self.run.namespace.cut(&links);
                sleep(self.run.rng.u32(100..1500) * MILLI).await;
                self.run.namespace.heal();
                sleep(self.run.rng.u32(100..700) * MILLI).await;
            }
        }
        self.run.namespace.cut(&links);
        let mut timeline = Timeline::new(partition.shape, began);
        self.workers[NEAR_WORKER].send("write");
        match partition.length {
            Length::Brief(length) => sleep(length).await,
            Length::PastFailover(length) => {
                self.site.fail_over(&sides).await;
                let failover = *timeline.failover.insert(now());
                let serves_far_side = self.site.promise(&sides, &timeline).serves_far_side;
                if serves_far_side {
                    self.wait_for(self.reaction, |history| {
                        grants(history, FAR_WORKER, failover..now()).next().is_some()
                    })
                    .await;
                }
                sleep(length.saturating_sub(now() - failover)).await;
                if serves_far_side {
                    self.read_quiet_key().await;
                }
            }
        }
        Split {
            partition,
            sides,
            old_primary,
            timeline,
        }
    }

    /// Ends a partition, and returns once its effects must be over.
    async fn heal(&mut self, split: Split) {
        let Split {
            partition,
            sides,
            old_primary,
            mut timeline,
        } = split;
        let dropped = self.run.namespace.heal();
        timeline.healed = now();
        self.site.repair(&sides).await;
        timeline.repaired = now();
        timeline.has_new_primary = self.site.primary() != old_primary;
        assert!(
            dropped > 0 || timeline.failover.is_none(),
            "the partition had no effect"
        );

        let promise = self.site.promise(&sides, &timeline);
        self.workers[NEAR_WORKER].send("release");
        self.workers[FAR_WORKER].send("release");
        self.recover().await;
        // Keep the checker's tolerance from extending into the next round.
        if let Some(window) = &promise.window {
            sleep((window.stale_reads.end + LEASE).saturating_sub(now())).await;
        }
        self.wait_for_quiet_read().await;

        self.resource.history().split_brains.extend(promise.window.clone());
        self.resource.history().lost_records.extend(promise.lost_records.clone());
        let outage = Outage::measure(&self.resource.history(), &timeline, now());
        let (round, is_late) = (self.outages.len() + 1, self.is_late(&promise, &outage));
        self.workers[NEAR_WORKER].send("memory");
        let memory = self.workers[NEAR_WORKER].wait_for("memory").await;
        println!(
            "{} #{round}: {partition:.1?} with {} near, at {:.1?}, new primary: {}, {dropped} packets \
             dropped; {outage}; {memory}{}",
            self.run.test,
            sides.near.len(),
            timeline.began,
            timeline.has_new_primary,
            if is_late { "; LATE" } else { "" },
        );
        self.late_rounds.extend(is_late.then_some(round));
        self.outages.push(outage);
        self.print_new_violations();
    }

    /// A long run goes on after a violation, and fails at its end.
    fn print_new_violations(&mut self) {
        let history = self.resource.history();
        for violation in checker::check(&history, &Vec::from_iter(actors())) {
            let text = format!("{violation:?}");
            if self.printed.insert(text.clone()) {
                println!("{}: VIOLATION {text}", self.run.test);
            }
        }
    }

    /// A lock that a worker could not release may have to expire first.
    fn is_late(&self, promise: &Promise, outage: &Outage) -> bool {
        let after_failover = outage.after_failover.filter(|_| promise.serves_far_side);
        outage.after_repair > self.reaction + LEASE || after_failover > Some(self.reaction + LEASE)
    }

    async fn stage(&mut self) {
        let started = now();
        let holder = Actor {
            worker: NEAR_WORKER,
            task: DIRECTED_TASK,
        };
        self.workers[NEAR_WORKER].send("hold");
        self.expect("the staged lock", |history| {
            history.holds_during(started..now()).any(|hold| hold.actor == holder)
        })
        .await;
        self.workers[FAR_WORKER].send("hold");
        self.wait_for_quiet_read().await;
    }

    async fn wait_for_quiet_read(&mut self) {
        wait_until("a read of the quiet key", async || {
            self.read_quiet_key().await
        })
        .await;
    }

    /// Returns whether the far worker has got a value.
    async fn read_quiet_key(&mut self) -> bool {
        let started = now();
        self.workers[FAR_WORKER].send("read");
        self.wait_for(LEASE, |history| {
            let mut reads = history.cached_reads.iter().rev();
            reads
                .find(|read| read.name == QUIET_LOCK)
                .is_some_and(|read| read.started_at > started)
        })
        .await
    }

    /// Gives every task time to acquire a lock.
    async fn recover(&self) {
        let started = now();
        let has_recovered = |history: &History| {
            let holds = || history.holds_during(started..now());
            let has_probed = |worker| grants(history, worker, started..now()).next().is_some();
            actors().all(|actor| holds().any(|hold| hold.actor == actor))
                && (0..WORKERS).all(has_probed)
        };
        let half = self.reaction.max(PROGRESS_TIMEOUT / 2);
        if !self.wait_for(half, has_recovered).await {
            tokio::spawn(print_locks(self.site.url()));
            self.wait_for(half, has_recovered).await;
        }
        self.resource.history().recoveries.push(started..now());
    }

    /// Counts the violations of this kind, including those that the site's promise allows.
    pub fn count(&self, kind: impl Fn(&Violation) -> bool) -> usize {
        let mut history = self.resource.history();
        let allowed = (
            take(&mut history.split_brains),
            take(&mut history.lost_records),
        );
        let count = checker::check(&history, &[]).iter().filter(|it| kind(it)).count();
        (history.split_brains, history.lost_records) = allowed;
        count
    }

    pub fn finish(self) {
        let seen = |kind: fn(&Violation) -> bool| self.count(kind);
        let overlaps = seen(|it| matches!(it, Violation::Exclusion { .. }));
        let stale_reads = seen(|it| matches!(it, Violation::StaleRead { .. }));
        let reruns = seen(|it| matches!(it, Violation::RepeatedSlot { .. }));
        let history = self.resource.history();
        println!(
            "{}: checked {} partitions, {} holds, {} cached reads and {} slots; saw {overlaps} \
             overlaps, {stale_reads} stale reads and {reruns} repeated slots; next grant after the \
             failover: {}; after the heal: {}; after the repair: {}",
            self.run.test,
            self.outages.len(),
            history.holds().count(),
            history.cached_reads.len(),
            history.slots.len(),
            summarize(self.outages.iter().filter_map(|it| it.after_failover)),
            summarize(self.outages.iter().map(|it| it.after_heal)),
            summarize(self.outages.iter().map(|it| it.after_repair)),
        );
        let violations = checker::check(&history, &Vec::from_iter(actors()));
        let count = violations.len();
        let examples: String = violations.iter().take(10).map(|it| format!("\n{it:?}")).collect();
        drop(history); // a panic must not poison the resource's mutex
        assert!(count == 0, "{count} violations:{examples}");
        assert_eq!(self.late_rounds, [0; 0], "rounds with a late recovery");
    }

    async fn expect(&self, what: &str, condition: impl Fn(&History) -> bool) {
        wait_until(what, async || condition(&self.resource.history())).await;
    }

    async fn wait_for(&self, limit: Duration, condition: impl Fn(&History) -> bool) -> bool {
        let deadline = now() + limit;
        while !condition(&self.resource.history()) {
            if now() > deadline {
                return false;
            }
            sleep(50 * MILLI).await;
        }
        true
    }
}

/// Shows what a slow recovery is waiting for.
async fn print_locks(url: String) {
    let locks = workload::connect(&url).await.inspect("*").await;
    for lock in locks.iter().flatten().filter(|lock| !lock.waiters.is_empty()) {
        println!("at {:.1?}, still contended: {lock:?}", now());
    }
}
