//! The runner of the `shutdown` example, in virtual time.

use std::future::ready;
use std::time::Duration;

use anyhow::Result;
use lockwright::{Client, LockError};
use tokio::sync::oneshot;
use tokio::time::sleep;

use example::run;

#[allow(dead_code, reason = "`main` runs as a program")]
#[allow(clippy::duplicate_mod, reason = "each example has `mod support`")]
#[path = "../../examples/shutdown.rs"]
mod example;

const STOP_AFTER: Duration = Duration::from_secs(1);
const JOB_TIME: Duration = Duration::from_secs(60);

async fn job(finished: oneshot::Sender<()>) -> Result<()> {
    sleep(JOB_TIME).await;
    let _ = finished.send(());
    Ok(())
}

async fn forbidden_job() -> Result<()> {
    panic!("a job started after the signal")
}

#[tokio::test(start_paused = true)]
async fn waits_for_the_running_job_and_leaves_the_queue() -> Result<()> {
    let client = Client::connect("memory://").await?;
    for queue in [
        client.fair_lock("jobs"),
        client.semaphore("workers", 1).fair(),
    ] {
        let (finished, mut has_finished) = oneshot::channel();
        let running = run(queue.clone(), sleep(STOP_AFTER), job(finished));
        let queued = async {
            sleep(STOP_AFTER / 4).await;
            assert!(!run(queue.clone(), sleep(STOP_AFTER), forbidden_job()).await?);
            sleep(STOP_AFTER).await;
            let locks = client.inspect("*").await?;
            assert_eq!((locks[0].holders.len(), locks[0].waiters.len()), (1, 0));
            Ok(())
        };
        let (has_run, ()) = tokio::try_join!(running, queued)?;
        assert!(has_run);
        has_finished.try_recv()?;
        assert!(!run(queue, ready(()), forbidden_job()).await?);
    }
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn waits_for_a_job_that_has_lost_its_lock() -> Result<()> {
    let client = Client::connect("memory://").await?;
    let (faults, (finished, mut has_finished)) = (client.faults()?, oneshot::channel());
    let lose_and_stop = async {
        sleep(STOP_AFTER).await;
        assert!(faults.lose_lock("jobs"));
    };
    let result = run(client.fair_lock("jobs"), lose_and_stop, job(finished)).await;
    let error = result.expect_err("the loss should be reported").downcast()?;
    assert!(matches!(error, LockError::Interrupted { .. }));
    Ok(has_finished.try_recv()?)
}
