//! What 0.1.0 added, except `cli_support`, which is exempt from semantic versioning.

mod signatures;
mod values;

use lockwright::{LossReason, WithError};

use super::*;

pub async fn check(target: &Target, a: &Client, b: &Client) -> TestResult {
    step(scopes(a, b)).await?;
    if !target.is(&["etcd", "zookeeper"]) {
        step(leases_and_downgrade(a, b)).await?;
    }
    if !target.is(&["redisson"]) {
        step(elections(a, b)).await?;
        step(keyed_cache(a, b)).await?;
    }
    if !target.is(&["redisson", "etcd", "zookeeper"]) {
        step(permits(a, b)).await?;
        step(handles_and_deletion(a, b)).await?;
    }
    Ok(())
}

async fn scopes(a: &Client, b: &Client) -> TestResult {
    a.ping().await?;
    let (mine, theirs) = (a.lock("scope"), b.lock("scope"));
    let work = mine.with(async |held| {
        assert!(held.is_held() && !held.remaining().is_zero());
        assert_eq!(held.name(), "scope");
        assert_eq!(held.token_of("scope"), Some(held.token()));
        assert_eq!(held.token_of("other"), None);
        assert_eq!(mine.with(|inner| ready(inner.token())).await?, held.token());
        assert!(theirs.is_locked().await?);
        assert_eq!(theirs.try_with_for(SHORT, ready).await?.map(drop), None);
        TestResult::Ok(held)
    });
    let finished = work.await??;
    finished.lost().await;
    assert!(!finished.is_held());

    let guard = theirs.lock().await?;
    let token = guard.token();
    assert_eq!(guard.token_of("scope"), Some(token));
    assert_eq!((guard.permits(), guard.loss_reason()), (1, None));
    assert_eq!(guard.with_blocking(|held| held.token()).await?, token);
    let limited = mine.max_hold(SHORT).await?;
    let (reason, output) = (LossReason::MaxHold, None);
    assert_eq!(
        limited.with(|_| pending::<()>()).await,
        Err(WithError::Lost { reason, output })
    );
    Ok(())
}

async fn leases_and_downgrade(a: &Client, b: &Client) -> TestResult {
    let write = a.rw_lock("down").write().lease(100 * LEASE);
    let mut guard = write.await?;
    assert!(guard.remaining() > LEASE);
    guard.downgrade().await?;
    assert!(b.rw_lock("down").write().try_lock().await?.is_none());
    assert!(b.rw_lock("down").read().try_lock().await?.is_some());

    let job = a.lock("once");
    job.with(|held| ready(held.keep_for(100 * LEASE))).await??;
    assert!(b.lock("once").try_lock().await?.is_none());
    Ok(())
}

async fn elections(a: &Client, b: &Client) -> TestResult {
    let observer = b.election("chair");
    assert_eq!(observer.leader().await?, None);
    let term = a.election("chair").campaign("host 1").await?;
    let leader = observer.changed(None).await?.expect("a leader");
    let expected = json!({ "value": "host 1", "token": term.token() });
    assert_has_fields(&serde_json::to_value(&leader)?, &expected);
    term.unlock().await?;
    assert_eq!(observer.changed(Some(&leader)).await?, None);
    Ok(())
}

async fn keyed_cache(a: &Client, b: &Client) -> TestResult {
    let cache = a.cache("users", 10);
    let get = |value: u8| cache.get("ann", ready(TestResult::Ok(value)));
    assert_eq!((*get(1).await?, *get(2).await?), (1, 1));
    let write = b.cache::<u8>("users", 10).write("ann").await?;
    assert_eq!(write.name(), "users:ann");
    write.unlock().await?;
    assert_eq!(*get(3).await?, 3);
    Ok(())
}

async fn permits(a: &Client, b: &Client) -> TestResult {
    let pool = b.semaphore("pool", 4);
    let mut guard = a.semaphore("pool", 4).weight(3).await?;
    assert_eq!((guard.permits(), pool.available_permits().await?), (3, 1));
    guard.release_permits(2).await?;
    assert_eq!((guard.permits(), pool.available_permits().await?), (1, 3));
    pool.resize(10).await?;
    assert_eq!(pool.available_permits().await?, 9);
    let too_large = pool.resize(u32::MAX).await;
    assert!(matches!(too_large, Err(LockError::Refused(_))));
    Ok(())
}

async fn handles_and_deletion(a: &Client, b: &Client) -> TestResult {
    let guard = a.lock("moved").await?;
    let token = guard.token();
    let handle = guard.detach(100 * LEASE).await?;
    assert_eq!(b.resume(&handle).await?.token(), token);
    assert_eq!(a.resume(&handle).await.err(), Some(LockError::Lost));

    let value = a.fenced("deleted");
    value.set(1, "value").await?;
    value.delete(2).await?;
    assert_eq!(value.get().await?, None);
    assert_eq!(value.set(1, "stale").await, Err(LockError::Lost));
    Ok(())
}
