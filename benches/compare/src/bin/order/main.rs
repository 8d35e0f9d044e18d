//! The order of a fair queue through a fault, and the time for which the queue is idle.
//!
//! The jobs are queued one by one while the lock is held. The fault begins soon after its release.

mod deployment;
mod journal;
mod lockwright_runner;
mod runners;
mod workload;

use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::{Result, bail, ensure};

use crate::deployment::{Deployment, Fault};
use crate::journal::{Journal, now};
use crate::runners::{Library, Runners};
use crate::workload::Workload;

const USAGE: &str = "usage: order current|released|redisson lock|pool|WAITERS FAULT SEED";
const SECOND: Duration = Duration::from_secs(1);

/// If no job ends for this long, the remaining ones count as stuck.
const PATIENCE: Duration = Duration::from_secs(60);

fn main() -> Result<()> {
    let arguments: Vec<_> = std::env::args().skip(1).collect();
    match arguments.iter().map(String::as_str).collect::<Vec<_>>()[..] {
        ["--runner", build, permits, ref urls @ ..] => {
            lockwright_runner::run(build.parse()?, permits.parse()?, urls)
        }
        [library, workload, fault, seed] => {
            let workload = Workload::generate(workload, seed.parse()?)?;
            let journal = measure(library.parse()?, &workload, fault.parse()?)?;
            println!("{}: {journal}", arguments.join(" "));
            Ok(())
        }
        _ => bail!(USAGE),
    }
}

fn measure(library: Library, workload: &Workload, fault: Fault) -> Result<Journal> {
    let mut deployment = Deployment::start(fault)?;
    let mut runners = Runners::start(library, workload, &deployment.url())?;
    runners.hold_lock()?;

    let mut primary = deployment.primary().connection();
    for job in &workload.jobs {
        runners.submit(job)?;
        let deadline = Instant::now() + PATIENCE;
        while primary.ok(&["LLEN", library.queue_key()]).int() <= job.id as i64 {
            ensure!(Instant::now() < deadline, "job {} has not queued", job.id);
            sleep(SECOND / 2000);
        }
        if fault == Fault::RestartFromSnapshot && job.id == workload.jobs.len() / 2 {
            primary.ok(&["SAVE"]);
        }
    }
    // Every waiter has then rechecked, as in a queue that has stood for a while.
    sleep(2 * SECOND);

    let mut journal = Journal::new(workload.jobs.len(), now());
    runners.release_lock()?;
    sleep(SECOND);
    deployment.inject_fault();
    while !journal.is_complete()
        && let Some(line) = runners.next_line()
    {
        journal.record(&line)?;
    }
    Ok(journal)
}
