//! What `fail_fast` leaves unchanged, and what it must not leave behind, in virtual time.

use std::future::pending;
use std::time::SystemTime;

use client_support::clients::wait_for_waiters;
use client_support::harness::{Backend, spawn_polled};
use client_support::outage::{Outage, assert_unavailable, at_once, work};
use futures_util::FutureExt;
use lockwright::{LockError, LossReason, Owner, WithError};
use support::time::{eventually, with_timeout};
use tokio::time::{Instant, sleep};

use crate::{HOUR, Result, SECOND};

#[tokio::test(start_paused = true)]
async fn loss_is_still_reported() -> Result {
    let outage = Outage::prepare(&Backend::memory()).await?;
    let client = &outage.client;
    let guard = client.lock_all(["a", "b"]).fail_fast().await?;
    let outlasting = client.lock("c").fail_fast().await?.with(|_| pending::<()>());
    let lose = client.lock("d").fail_fast().with(async |_| {
        outage.start_and_notice().await;
        assert!(client.faults().unwrap().lose_lock("d"));
    });
    let (reason, output) = (LossReason::Forgotten, Some(()));
    assert_eq!(lose.await, Err(WithError::Lost { reason, output }));
    assert!(client.faults()?.lose_lock("b"));
    assert!(at_once(guard.unlock()).is_err());
    let (reason, output) = (LossReason::Expired, None);
    assert_eq!(outlasting.await, Err(WithError::Lost { reason, output }));
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn results_that_depend_on_the_server_wait_for_it() -> Result {
    let outage = Outage::prepare(&Backend::memory()).await?;
    let (client, faults) = (&outage.client, outage.client.faults()?);
    let cut_off = move || {
        faults.start_outage();
        Ok::<_, LockError>(())
    };
    let (write, job) = (client.cache::<u32>("c", 1).write("a"), client.lock("job"));
    let [first, second, third] = [(); 3].map(|()| cut_off.clone());
    let calls = [
        write.fail_fast().call_to_completion(async move |_| first()).boxed(),
        (job.fail_fast().call_once(SystemTime::now(), async move |_| second()))
            .map(|ran| ran.map(Option::unwrap))
            .boxed(),
        (client.lock("kept").fail_fast())
            .call_to_completion(async move |held| held.keep_for(HOUR).and(third()))
            .boxed(),
    ];
    for call in calls {
        let call = spawn_polled(call);
        sleep(5 * SECOND).await;
        assert!(!call.is_finished());
        outage.end().await;
        call.await??;
    }
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn reentry_during_an_outage_leaves_nothing_queued() -> Result {
    let outage = Outage::prepare(&Backend::memory()).await?;
    let lock = outage.client.lock("a").fail_fast();
    let close = lock.with(async |_| {
        outage.start_and_notice().await;
        lock.call_to_completion(work).await.unwrap();
        outage.end().await;
        sleep(SECOND).await;
        let client = outage.client.clone();
        tokio::spawn(async move { client.close().await });
        pending::<()>().await
    });
    assert!(with_timeout("close", close).await.is_err());
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn panic_during_an_outage_resumes_at_once() -> Result {
    let outage = Outage::prepare(&Backend::memory()).await?;
    let (faults, lock) = (outage.client.faults()?, outage.client.lock("a").fail_fast());
    let started = Instant::now();
    let call = lock.call_to_completion::<_, _, (), LockError>(async move |_| {
        faults.start_outage();
        panic!("planned")
    });
    assert!(tokio::spawn(call).await.unwrap_err().is_panic());
    assert_eq!(started.elapsed().as_millis(), 0);
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn unconfirmed_work_still_invalidates_caches() -> Result {
    let backend = Backend::memory();
    let (outage, reader) = (Outage::prepare(&backend).await?, backend.client().await);
    let (faults, cache) = (outage.client.faults()?, reader.cache::<u32>("c", 1));
    let write = outage.client.lock("c:a").fail_fast().call_to_completion(async move |_| {
        faults.start_outage();
        anyhow::Ok(())
    });
    let started = Instant::now();
    write.await?;
    assert_eq!(started.elapsed().as_millis(), 0);
    cache.get_with("a", async || anyhow::Ok(1)).await?; // once the lease has expired
    outage.end().await;
    eventually("the invalidation", || cache.get_if_cached("a").is_none()).await;
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn waiting_for_a_slot_ends_with_the_outage() -> Result {
    let backend = Backend::memory();
    let (outage, other) = (Outage::prepare(&backend).await?, backend.client().await);
    // An owner also waits for this second lock.
    let _turn = other.lock("job:slot").await?;
    let job = outage.client.lock("job").fail_fast().call_once(SystemTime::now(), work);
    let job = tokio::spawn(async { Owner::new().scope(job).await });
    wait_for_waiters(&other, "job:slot", 1).await;
    let started = Instant::now();
    outage.start();
    assert_unavailable(job.await?);
    assert_eq!(started.elapsed().as_millis(), 0);
    Ok(())
}

#[tokio::test]
async fn retry_loop_lets_other_tasks_run() -> Result {
    let outage = Outage::prepare(&Backend::memory()).await?;
    outage.start_and_notice().await;
    let (faults, lock) = (outage.client.faults()?, outage.client.lock("a").fail_fast());
    tokio::spawn(async move { faults.end_outage() });
    for _ in 0..10_000 {
        if lock.lock().await.is_ok() {
            return Ok(());
        }
    }
    panic!("the other task never ran");
}

#[tokio::test(start_paused = true)]
async fn timeout_and_close_keep_their_errors() -> Result {
    let outage = Outage::prepare(&Backend::memory()).await?;
    let lock = outage.client.fair_lock("a").timeout(SECOND).fail_fast();
    let _guard = lock.lock().await?;
    assert!(matches!(lock.lock().await, Err(LockError::TimedOut { .. })));
    outage.start_and_notice().await;
    assert!(matches!(
        lock.clone().weight(2).await,
        Err(LockError::Refused(_))
    ));
    outage.client.close().await;
    assert_eq!(lock.await.err(), Some(LockError::Closed));
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn upgrade_by_an_owner_fails_at_once() -> Result {
    let (outage, owner) = (Outage::prepare(&Backend::memory()).await?, Owner::new());
    let lock = outage.client.rw_lock("a");
    let _read = owner.scope(lock.read().lock()).await?;
    outage.start_and_notice().await;
    assert_unavailable(at_once(owner.scope(lock.write().fail_fast().lock())));
    Ok(())
}
