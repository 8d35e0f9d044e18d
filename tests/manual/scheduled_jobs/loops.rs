//! The loops of `examples/scheduler.rs` and `examples/shutdown.rs` outlive a job's own failures.
//! [`super::effects`] runs the calls that they make against the failures of hosts and servers.

use std::time::{Duration, SystemTime};

use anyhow::Result;
use support::failures::{Failure, run_each};
use tokio::time::{pause, timeout};
use tokio_util::sync::CancellationToken;

use crate::recipes::hosts;

mod scheduler {
    use std::time::{Duration, SystemTime};

    use anyhow::Result;
    use lockwright::Lock;
    use tokio::time::timeout;

    extracted!("examples/scheduler.rs", JOB_LIMIT, run_tick);
}

mod shutdown {
    use std::panic::AssertUnwindSafe;
    use std::time::Duration;

    use anyhow::{Result, bail};
    use futures_util::FutureExt;
    use futures_util::future::join_all;
    use lockwright::Lock;
    use tokio::time::timeout;
    use tokio_util::sync::CancellationToken;

    extracted!("examples/shutdown.rs", JOB_LIMIT, run, run_all);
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
fn failed_job_does_not_end_the_queued_ones() {
    use shutdown::{JOB_LIMIT, run_all};

    run_each(&OWN_FAILURES, async |failure| {
        pause();
        let queue = hosts().await?[0].fair_lock("jobs");
        let jobs = [None, Some(failure), None].into_iter().map(|it| job(it, JOB_LIMIT));
        let results = timeout(
            2 * JOB_LIMIT,
            run_all(queue, CancellationToken::new(), jobs),
        )
        .await?;
        assert!(
            matches!(results[..], [Ok(true), Err(_), Ok(true)]),
            "{results:?}"
        );
        Ok(())
    });
}
