//! `call_once` and `Lock::all` under cancellation, outages and wrong clocks.

use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::time::{SystemTime, UNIX_EPOCH};

use lockwright::{Lock, LockError, Owner};
use support::logs;
use tokio::task::yield_now;
use tokio::time::sleep;

use crate::{HOUR, MILLI, Result, SECOND, clients, poll_once};

#[tokio::test(start_paused = true)]
async fn cancelled_job_leaks_nothing_and_records_only_finished_work() -> Result {
    for polls in 1.. {
        let [client] = clients().await;
        let (job, owner) = (client.lock("job"), Owner::new());
        let admission = Lock::all([
            client.semaphore("pool", 2),
            client.rw_lock("a").read(),
            job.clone(),
        ]);
        let (slot, has_finished) = (UNIX_EPOCH + HOUR, AtomicBool::new(false));
        let work = async |_| {
            yield_now().await;
            anyhow::Ok(has_finished.swap(true, SeqCst))
        };
        let mut run = Box::pin(owner.scope(job.call_once(slot, |_| admission.call(work))));
        let mut is_ready = false;
        for _ in 0..polls {
            is_ready = is_ready || poll_once(&mut run).await.is_ready();
            yield_now().await;
        }
        drop(run);
        sleep(SECOND).await;

        assert_eq!(client.inspect("*").await?, [], "after {polls} polls");
        let retry = job.call_once(slot, async |_| anyhow::Ok(())).await?;
        assert!(retry.is_some() || has_finished.load(SeqCst));
        if is_ready {
            assert!(retry.is_none() && polls > 5);
            break;
        }
    }
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn finished_work_is_recorded_after_an_outage_or_reported_as_interrupted() -> Result {
    // The first outage is longer than `unavailable_after`, and the second than the lease.
    for (outage, is_recorded) in [(15 * SECOND, true), (HOUR, false)] {
        let [client] = clients().await;
        let (job, faults) = (client.lock("job"), client.faults()?);
        let run = job.call_once(UNIX_EPOCH, async |_| {
            faults.start_outage();
            Ok::<_, LockError>(())
        });
        let (outcome, ()) = tokio::join!(run, async {
            sleep(outage).await;
            faults.end_outage();
        });
        match outcome {
            Ok(output) => assert!(is_recorded && output.is_some()),
            Err(error) => assert!(!is_recorded && matches!(error, LockError::Interrupted { .. })),
        }
        let again = job.call_once(UNIX_EPOCH, async |_| anyhow::Ok(())).await?;
        assert_eq!(again.is_none(), is_recorded);
    }
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn only_a_skip_that_would_repeat_logs_a_warning() -> Result {
    let [client] = clients().await;
    let _logs = logs::collect();
    let runs = async |slot| {
        let ran = client.lock("job").call_once(slot, async |_| anyhow::Ok(())).await?;
        anyhow::Ok(ran.is_some())
    };
    let warnings = || {
        let lines = logs::thread_lines().into_iter();
        lines.filter(|line| line.contains("is skipped")).collect::<Vec<_>>()
    };
    let past = UNIX_EPOCH + 1_000_000_000 * SECOND;
    assert!(runs(SystemTime::now()).await? && !runs(past).await?);
    assert_eq!(warnings(), [""; 0]);

    assert!(!runs(UNIX_EPOCH + 1_000_000_000 * MILLI).await?);
    assert!(runs(UNIX_EPOCH + 4_102_444_800 * SECOND).await? && !runs(past).await?);
    let [wrong_unit, future] = &warnings()[..] else {
        panic!("expected two warnings: {:?}", warnings());
    };
    assert!(wrong_unit.contains("1970-01-12"), "{wrong_unit}");
    for text in ["2100-01-01T00:00:00Z", "2001-09-09T01:46:40Z", "reset-slot"] {
        assert!(future.contains(text), "{future}");
    }
    Ok(())
}
