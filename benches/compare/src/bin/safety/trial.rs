//! The course of one trial, which is the same for every library and fault.
//!
//! | Time | The holder | The contender |
//! |---|---|---|
//! | -6 s | Starts four jobs. A snapshot has only these | |
//! | -1 s | Starts four more | Waits for half of the eight locks |
//! | 0 s | The fault begins | |
//! | 1 s | Asks for four more locks | |
//! | 2 s | | Asks for all the other locks |
//!
//! Both retry a job that fails before it has its lock. Throughout, the contender also asks for a new,
//! free lock on every tick, whether or not earlier requests have ended.

use std::fs::{self, File};
use std::io::Write;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use futures_util::FutureExt;
use support::worker::Worker;
use tokio::runtime::Handle;

use crate::Cell;
use crate::deployment::Deployment;
use crate::journal::{Journal, Outcome, Report, Role, now};

const LOG_DIRECTORY: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/target/safety");
const JOBS: usize = 12;
/// Longer than a lease, so that each hold depends on a renewal after the fault.
const JOB_LENGTH: Duration = Duration::from_secs(45);
/// Enough for a late grant, its job, and the lease of a lock that is never released.
const PATIENCE: Duration = Duration::from_secs(120);
const TICK: Duration = Duration::from_millis(100);
const SECOND: Duration = Duration::from_secs(1);

pub struct Trial {
    processes: Processes,
    deployment: Deployment,
}

impl Trial {
    pub async fn prepare(Cell { fault, library }: Cell, run: usize) -> Result<Self> {
        let deployment = Deployment::start(fault).await;
        let start = async |role| {
            let mut runner = Worker::run(library.command(&deployment.endpoint(library, role))?);
            runner.wait_for_jvm().await;
            // The first lock loads classes and scripts, and lockwright waits on a new server.
            runner.send("warm-up 0");
            runner.wait_for("succeeded").await;
            anyhow::Ok(runner)
        };
        let (holder, contender) = tokio::try_join!(start(Role::Holder), start(Role::Contender))?;
        fs::create_dir_all(LOG_DIRECTORY)?;
        let processes = Processes {
            log: File::create(format!("{LOG_DIRECTORY}/{fault:?}-{library:?}-{run}.log"))?,
            holder,
            contender,
            journal: Journal::default(),
            probes: Vec::new(),
        };
        Ok(Self {
            processes,
            deployment,
        })
    }

    pub fn run(mut self, runtime: &Handle) -> Result<Outcome> {
        let Self {
            processes,
            deployment,
        } = &mut self;
        let jobs: Vec<_> = (0..JOBS).map(|number| format!("job-{number}")).collect();
        let (before_fault, after_fault) = jobs.split_at(2 * JOBS / 3);
        let (saved, unsaved) = before_fault.split_at(JOBS / 3);
        let awaited: Vec<_> = before_fault.iter().step_by(2).collect();

        processes.hold(saved)?;
        deployment.save();
        processes.run_for(5 * SECOND)?;
        processes.hold(unsaved)?;
        processes.submit(Role::Contender, &awaited);
        processes.run_for(SECOND)?;

        writeln!(processes.log, "the fault begins at {}", now().as_micros())?;
        let is_over = AtomicBool::new(false);
        thread::scope(|scope| {
            scope.spawn(|| runtime.block_on(deployment.inject_fault(&is_over)));
            let mut finish = || {
                processes.run_for(SECOND)?;
                processes.submit(Role::Holder, after_fault);
                processes.run_for(SECOND)?;
                processes.submit(
                    Role::Contender,
                    jobs.iter().filter(|it| !awaited.contains(it)),
                );
                processes.run_until(PATIENCE, |it| jobs.iter().all(|lock| it.is_settled(lock)))?;
                processes.journal.outcome(&jobs, &processes.probes)
            };
            let outcome = finish();
            is_over.store(true, Ordering::Relaxed);
            outcome
        })
    }
}

struct Processes {
    holder: Worker,
    contender: Worker,
    journal: Journal,
    /// Gets every line that the runners print.
    log: File,
    /// The free locks that the contender has asked for.
    probes: Vec<String>,
}

impl Processes {
    fn runner(&mut self, role: Role) -> &mut Worker {
        match role {
            Role::Holder => &mut self.holder,
            Role::Contender => &mut self.contender,
        }
    }

    fn submit(&mut self, role: Role, locks: impl IntoIterator<Item = impl AsRef<str>>) {
        for lock in locks {
            self.runner(role).send(&format!("{} {}", lock.as_ref(), JOB_LENGTH.as_millis()));
        }
    }

    /// Returns once the holder works under each of these locks.
    fn hold(&mut self, locks: &[String]) -> Result<()> {
        let has_all = |it: &Journal| locks.iter().all(|lock| it.was_granted(lock, Role::Holder));
        self.submit(Role::Holder, locks);
        self.run_until(PATIENCE, has_all)?;
        ensure!(
            has_all(&self.journal),
            "free locks were not granted before the fault"
        );
        Ok(())
    }

    fn run_for(&mut self, length: Duration) -> Result<()> {
        self.run_until(length, |_| false)
    }

    fn run_until(&mut self, limit: Duration, is_done: impl Fn(&Journal) -> bool) -> Result<()> {
        let deadline = Instant::now() + limit;
        while !is_done(&self.journal) && Instant::now() < deadline {
            let probe = format!("probe-{}", self.probes.len());
            self.contender.send(&format!("{probe} 0"));
            self.probes.push(probe);
            thread::sleep(TICK);
            self.read_reports(Role::Holder)?;
            self.read_reports(Role::Contender)?;
        }
        Ok(())
    }

    fn read_reports(&mut self, role: Role) -> Result<()> {
        // Retried only afterwards, so that a job which fails at once is tried once per tick.
        let mut retries = Vec::new();
        while let Some(line) = self.runner(role).next_line().now_or_never() {
            let line = line.context("a runner has exited")?;
            writeln!(self.log, "{role:?} {line}")?;
            if let Report::NotGranted { lock } = self.journal.record(role, &line)?
                && !self.probes.iter().any(|probe| probe == lock)
            {
                retries.push(lock.to_owned());
            }
        }
        self.submit(role, retries);
        Ok(())
    }
}
