//! Connecting, outages, inspection and shutdown.

#![allow(
    clippy::type_complexity,
    reason = "the types are spelled out to pin them"
)]

use futures_util::FutureExt;
use lockwright::LossReason;

use super::*;

pub async fn check(target: &Target, a: &Client, b: &Client) -> TestResult {
    step(settings(target, a, b)).await?;
    step(lazy_client(target)).await?;
    step(inspection(target, a, b)).await?;
    step(closing(a, b)).await?;
    Ok(())
}

async fn settings(target: &Target, a: &Client, _: &Client) -> TestResult {
    // In memory, so that the password does not replace the target's.
    let url = "memory://?lease=2m&unavailable_after=500ms&namespace=n&name=from-url&replicas=0";
    let client = Client::connect(url).password(|| "hunter2".to_owned()).replicas(1).await?;
    let guard = client.lock("x").await?;
    assert!(guard.remaining() > Duration::from_secs(100));
    assert!(client.inspect("x").await?[0].holders[0].client.starts_with("from-url"));
    assert!(!format!("{client:?}").contains("hunter2"));
    assert!(
        Client::connect(url).lease(LEASE).await?.lock("x").await?.remaining() <= LEASE,
        "the builder overrides the URL"
    );
    let default = Client::connect("memory://").await?.lock("x").await?.remaining();
    assert!(
        (25..30).contains(&default.as_secs()),
        "the default lease is 30 s"
    );

    let other = target.connect("c").namespace(format!("{}-2", target.namespace)).await?;
    let _held = a.lock("spaces").await?;
    other
        .lock("spaces")
        .try_lock()
        .await?
        .expect("namespaces are isolated")
        .unlock()
        .await?;
    other.close().await;
    if !target.is(&["redisson"]) {
        let keeper = target.connect("keeper").keep_free().await?;
        keeper.lock("sticky").await?.unlock().await?;
        assert_eq!(
            a.inspect("sticky").await?[0].holders.len(),
            1,
            "the idle hold is retained"
        );
        a.lock("sticky")
            .try_lock_for(LONG)
            .await?
            .expect("released on contention")
            .unlock()
            .await?;
        keeper.close().await;
    }
    Ok(())
}

async fn lazy_client(target: &Target) -> TestResult {
    let client = target.connect("lazy").lazy()?;
    client.lock("lazy").await?.unlock().await?;
    match client.faults() {
        Ok(_) => assert!(target.is(&["memory"])),
        Err(error) => assert!(!target.is(&["memory"]) && matches!(error, LockError::Refused(_))),
    }
    client.close().await;
    let invalid = Client::connect("nonsense://").lazy();
    assert!(matches!(invalid, Err(ConnectError::Invalid(_))));
    Ok(())
}

async fn inspection(target: &Target, a: &Client, b: &Client) -> TestResult {
    assert_eq!(a.inspect("i").await?, []);
    let guard = a.fair_lock("i").await?;
    let waiter = tokio::spawn(b.fair_lock("i").lock());
    let seen = snapshot_with_waiters(a, "i", 1).await?;
    let LockInfo {
        name,
        permits,
        holders,
        waiters,
        ..
    } = seen.clone();
    let _: (&String, u32, &Vec<TicketInfo>, &Vec<TicketInfo>) =
        (&name, permits, &holders, &waiters);
    assert_eq!((&*name, permits, holders.len()), ("i", 1, 1));
    let TicketInfo {
        ticket,
        client,
        task,
        owner,
        since,
        permits,
        is_read,
        left,
        ..
    } = holders[0].clone();
    let _: (
        &String,
        &String,
        Option<u64>,
        &Option<Owner>,
        SystemTime,
        u32,
        bool,
        Option<Duration>,
    ) = (
        &ticket, &client, task, &owner, since, permits, is_read, left,
    );
    assert!(client.starts_with("alice") && waiters[0].client.starts_with("bob"));
    assert_ne!(ticket, waiters[0].ticket);
    assert_eq!(
        waiters[0].task.map(|task| task.to_string()),
        Some(waiter.id().to_string())
    );
    assert_eq!(
        (owner, permits, is_read, waiters[0].left),
        (None, 1, false, None)
    );
    assert!(left.is_some() || target.is(&["zookeeper"]));
    assert!(since.elapsed().unwrap_or_default() < Duration::from_secs(600));
    let (lock, holder) = (
        serde_json::to_value(&seen)?,
        serde_json::to_value(&holders[0])?,
    );
    assert_eq!(
        (&lock["name"], &lock["permits"], &lock["holders"][0]),
        (&json!("i"), &json!(1), &holder)
    );
    assert!(lock["waiters"][0].is_object());
    let expected = json!({
        "ticket": ticket, "client": client, "task": task, "owner": null, "permits": 1, "is_read": false,
        "since": since.duration_since(UNIX_EPOCH)?.as_millis(), "left": left.map(|left| left.as_millis()),
    });
    for (key, value) in expected.as_object().expect("an object") {
        assert_eq!(holder.get(key), Some(value), "{key}");
    }

    let lost = owned::<()>(guard.lost());
    send::<Result<(), LockError>>(b.force_release(&seen)).await?;
    lost.await;
    assert!(!guard.is_held() && guard.remaining().is_zero());
    assert_eq!(guard.unlock().await, Err(LockError::Lost));
    let next = waiter.await??;
    b.force_release(&seen).await?; // spares later holders
    Ok(next.unlock().await?)
}

async fn closing(a: &Client, b: &Client) -> TestResult {
    let guard = a.lock("c").await?;
    send::<()>(a.clone().close()).await;
    assert!(!guard.is_held());
    assert_eq!(a.lock("c").await.err(), Some(LockError::Closed));
    b.lock("c").try_lock().await?.expect("close releases").unlock().await?;
    a.close().await; // twice
    b.close().await;
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn faults_simulate_outages_and_losses() -> TestResult {
    let client = Client::connect("memory://").await?;
    let (faults, lock) = (client.faults()?, client.lock("a"));
    faults.start_outage();
    assert!(matches!(lock.lock().await, Err(LockError::Unavailable(_))));
    faults.end_outage();

    assert!(!faults.lose_lock("a"));
    let work = lock.call(|_| {
        assert!(faults.lose_lock("a"));
        pending::<Result<(), LockError>>()
    });
    let error = work.await.expect_err("the lock was lost");
    assert!(!error.is_retryable());
    let LockError::Interrupted { lock, reason, .. } = error else {
        panic!("{error:?}")
    };
    assert_eq!((&*lock, reason), ("a", LossReason::Forgotten));
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn fail_fast_does_not_wait_out_an_outage() -> TestResult {
    let (client, other) = (connect("fail-fast").await?, connect("fail-fast").await?);
    let (lock, faults) = (client.lock("a").fail_fast(), client.faults()?);
    let (guard, _busy) = (lock.lock().await?, other.lock("b").await?);
    let waiter = tokio::spawn(client.lock("b").fail_fast().lock());
    snapshot_with_waiters(&other, "b", 1).await?;

    faults.start_outage();
    let waited = timeout(SHORT, waiter).await??;
    assert!(
        matches!(waited, Err(LockError::Unavailable(_))),
        "{waited:?}"
    );
    timeout(SHORT, guard.unlock()).await??;
    let refused = lock.lock().now_or_never();
    assert!(
        matches!(refused, Some(Err(LockError::Unavailable(_)))),
        "{refused:?}"
    );

    faults.end_outage();
    timeout(LONG, other.lock("a").lock()).await??.unlock().await?;
    Ok(lock.await?.unlock().await?)
}
