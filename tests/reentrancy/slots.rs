//! `call_once` and `Lock::all`, cancelled at each await.

use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::time::UNIX_EPOCH;

use lockwright::{Lock, Owner};
use tokio::task::yield_now;
use tokio::time::sleep;

use crate::{HOUR, Result, SECOND, clients, poll_once};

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
