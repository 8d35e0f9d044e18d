//! The loops of `examples/scheduler.rs` and `examples/shutdown.rs` outlive a job's own failures.
//! [`super::effects`] runs the calls that they make against the failures of hosts and servers.

use std::time::{Duration, SystemTime};

use anyhow::Result;
use support::failures::{Failure, run_each};
use tokio::time::{pause, sleep, timeout};

use crate::recipes::hosts;

mod scheduler {
    use std::time::{Duration, SystemTime};

    use anyhow::Result;
    use lockwright::Lock;
    use tokio::time::timeout;

    extracted!("examples/scheduler.rs", JOB_LIMIT, run_tick);
}

mod shutdown {
    use std::cell::RefCell;
    use std::time::Duration;

    use anyhow::Result;
    use lockwright::{Client, JobRunner};
    use support::failures::Failure;

    extracted!("examples/shutdown.rs", JOB_LIMIT, PAUSE, spawn_jobs);

    thread_local! {
        /// The failure of each run that has yet to start. Each case has a thread of its own.
        pub static RUNS: RefCell<Vec<Option<Failure>>> = const { RefCell::new(Vec::new()) };
    }

    async fn run_next_job() -> Result<bool> {
        match RUNS.with_borrow_mut(Vec::pop) {
            Some(failure) => super::job(failure, JOB_LIMIT).await.map(|()| true),
            None => Ok(false),
        }
    }
}

const OWN_FAILURES: [Failure; 4] = [
    Failure::WorkFails,
    Failure::WorkPanics,
    Failure::WorkHangs,
    Failure::WorkOutlastsLimit,
];

async fn job(failure: Option<Failure>, limit: Duration) -> Result<()> {
    match failure {
        Some(failure) => failure.strike_work(limit).await,
        None => Ok(()),
    }
}

#[test]
fn failed_tick_returns_an_error_and_leaves_its_slot_open() {
    use scheduler::{JOB_LIMIT, run_tick};

    run_each(&OWN_FAILURES, async |failure| {
        pause();
        let (hosts, slot) = (hosts().await?, SystemTime::now());
        let tick = |host: usize, job| {
            timeout(2 * JOB_LIMIT, run_tick(hosts[host].lock("sync"), slot, job))
        };
        assert!(tick(0, job(Some(failure), JOB_LIMIT)).await?.is_err());
        assert_eq!(tick(1, job(None, JOB_LIMIT)).await??, Some(()));
        Ok(())
    });
}

#[test]
fn failed_job_does_not_end_the_runner() {
    use shutdown::{JOB_LIMIT, RUNS, spawn_jobs};

    run_each(&OWN_FAILURES, async |failure| {
        pause();
        RUNS.set(vec![None, Some(failure), None]);
        let _runner = spawn_jobs(&hosts().await?[0])?;
        sleep(2 * JOB_LIMIT).await;
        assert_eq!(RUNS.take(), []);
        Ok(())
    });
}
