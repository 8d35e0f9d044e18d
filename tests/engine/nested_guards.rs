//! How re-entry combines with other features.

use client_support::harness::Backend;
use futures_util::future::join_all;
use lockwright::{LockError, Owner, block_on};
use support::time::with_timeout;
use tokio::sync::oneshot;
use tokio::time::{sleep, timeout};

use crate::{HOUR, MILLI, Result, SECOND};

#[tokio::test]
async fn blocking_work_reenters_the_lock_of_its_cancelled_caller() -> Result {
    let client = Backend::memory().client().await;
    let (cancel, cancelled) = oneshot::channel::<()>();
    let (report, reentered) = oneshot::channel();
    let inner = client.clone();
    let blocking = client.lock("b").await?.with_blocking(move |_| {
        let _ = cancelled.blocking_recv();
        report.send(block_on(inner.lock("a").try_lock())).is_ok()
    });
    assert!(timeout(50 * MILLI, client.lock("a").await?.with(|_| blocking)).await.is_err());
    drop(cancel);
    assert!(reentered.await??.is_some());
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn owners_with_timeouts_do_not_starve() -> Result {
    let [one, other] = Backend::memory().clients().await;
    for _ in 0..3 {
        let rival = other.fair_lock("a");
        tokio::spawn(async move { while rival.with(|_| sleep(100 * MILLI)).await.is_ok() {} });
    }
    let outcomes = join_all((0..100).map(async |n| {
        sleep(n * 100 * MILLI).await;
        Owner::new().scope(one.lock("a").try_lock_for(SECOND)).await.unwrap().is_some()
    }));
    assert!(!outcomes.await.contains(&false));
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn tokens_of_one_owner_rise_together() -> Result {
    let (client, owner) = (Backend::memory().client().await, Owner::new());
    let outer = owner.scope(client.lock("a")).await?;
    let inner = owner.scope(client.lock_all(["a", "b"]).max_hold(HOUR)).await?;
    assert_eq!(outer.token(), inner.token());

    let rw = client.rw_lock("c");
    let _read = owner.scope(rw.read()).await?;
    let written = owner.scope(rw.write()).await?.token();
    assert!(owner.scope(rw.read()).await?.token() >= written);
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn max_hold_ends_only_its_own_guard() -> Result {
    let (lock, owner) = (Backend::memory().client().await.lock("a"), Owner::new());
    let limited = lock.clone().max_hold(SECOND);
    let (first, second) = (
        owner.scope(limited.lock()).await?,
        owner.scope(lock.lock()).await?,
    );
    first.lost().await;
    second.unlock().await?;

    let first_survives = async |_| {
        let (first, _second) = (limited.lock().await?, limited.lock().await?);
        anyhow::Ok(first.is_held())
    };
    assert!(
        with_timeout("the work", owner.scope(lock.with(first_survives))).await??,
        "an owner re-enters at once"
    );
    assert!(
        !with_timeout("the work", lock.with(first_survives)).await??,
        "a sibling enters at the deadline"
    );
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn reentry_keeps_its_own_mode_and_duration() -> Result {
    let [one, other] = Backend::memory().clients().await;
    let rw = one.rw_lock("a");
    rw.write().with(async |_| rw.read().await?.keep_for(HOUR).await).await??;
    assert!(other.rw_lock("a").read().try_lock().await?.is_some());

    let keep_thrice = async |_| {
        for time in [SECOND, HOUR, SECOND] {
            one.lock("b").await?.keep_for(time).await?;
        }
        anyhow::Ok(())
    };
    one.lock("b").with(keep_thrice).await??;
    assert!(other.lock("b").try_lock_for(10 * SECOND).await?.is_none());
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn nested_downgrade_admits_sibling_readers() -> Result {
    let rw = Backend::memory().client().await.rw_lock("a");
    rw.write()
        .with(async |_| {
            let mut guard = rw.write().await?;
            guard.downgrade().await?;
            assert!(rw.read().try_lock().await?.is_some());
            assert!(rw.write().try_lock().await?.is_none());
            Ok(())
        })
        .await?
}

#[tokio::test(start_paused = true)]
async fn lock_any_skips_a_name_that_a_sibling_holds() -> Result {
    let client = Backend::memory().client().await;
    let any = client.lock_any(["a", "b"]);
    with_timeout(
        "the work",
        client.lock("a").with(async |_| {
            let (first, second) = (any.lock().await?, any.lock().await?);
            assert_eq!((first.name(), second.name()), ("a", "b"));
            Ok(())
        }),
    )
    .await?
}

#[tokio::test(start_paused = true)]
async fn election_is_not_reentrant() -> Result {
    let (election, owner) = (Backend::memory().client().await.election("a"), Owner::new());
    let leader = owner.scope(election.campaign("first")).await?;
    assert!(timeout(5 * SECOND, owner.scope(election.campaign("second"))).await.is_err());
    assert!(matches!(
        leader.with(|_| election.campaign("third")).await?,
        Err(LockError::Refused(_))
    ));
    Ok(())
}
