//! What 0.1.1 added, except `cli_support`, which is exempt from semantic versioning.

#[cfg(feature = "cli")]
pub mod cli;
mod signatures;
mod values;

use lockwright::{CallPath, LoadError, Lock};

use super::*;

pub async fn check(target: &Target, a: &Client, b: &Client) -> TestResult {
    step(lazy_client(target)).await?;
    step(calls(a, b)).await?;
    step(labels_and_combined_locks(a, b)).await?;
    if !target.is(&["redisson"]) {
        step(slots(a, b)).await?;
        step(caches(a, b)).await?;
    }
    if !target.is(&["redisson", "etcd", "zookeeper"]) {
        step(pauses(a, b)).await?;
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

async fn calls(a: &Client, b: &Client) -> TestResult {
    let (mine, theirs) = (a.lock("call"), b.lock("call").timeout(SHORT));
    assert!(!mine.is_held_by_caller());
    let work = mine.call(async |held| {
        assert!(mine.is_held_by_caller() && !theirs.is_held_by_caller());
        let callee = mine.call(|inner| ready(TestResult::Ok(inner.token())));
        let token = tokio::spawn(CallPath::current().scope(callee)).await??;
        assert_eq!(token, held.token());

        let error = theirs.lock().await.expect_err("the lock is held");
        assert!(error.is_retryable());
        assert!(matches!(error, LockError::TimedOut { lock, .. } if lock == "call"));
        TestResult::<()>::Err("out of stock".into())
    });
    assert_eq!(work.await.unwrap_err().to_string(), "out of stock");
    Ok(())
}

async fn labels_and_combined_locks(a: &Client, b: &Client) -> TestResult {
    let guard = a.lock("labelled").fair().label("job 7").await?;
    let seen = b.inspect("labelled").await?.remove(0);
    assert_eq!(seen.holders[0].label.as_deref(), Some("job 7"));
    let seen = serde_json::to_value(&seen)?;
    assert_has_fields(&seen, &json!({ "is_paused": false }));
    assert_has_fields(&seen["holders"][0], &json!({ "label": "job 7" }));
    guard.unlock().await?;

    let both = Lock::all([a.lock("all:1"), a.rw_lock("all:2").read()]).await?;
    assert!(b.lock("all:1").try_lock().await?.is_none());
    assert!(b.rw_lock("all:2").write().try_lock().await?.is_none());
    assert!(b.rw_lock("all:2").read().try_lock().await?.is_some());
    Ok(both.unlock().await?)
}

async fn slots(a: &Client, b: &Client) -> TestResult {
    let run = |client: &Client, seconds| {
        let slot = UNIX_EPOCH + Duration::from_secs(seconds);
        let lock = client.lock("report");
        lock.call_once(slot, |_| ready(TestResult::Ok(7)))
    };
    assert_eq!(run(a, 60).await?, Some(7));
    assert_eq!([run(b, 60).await?, run(b, 59).await?], [None, None]);
    let record = b.fenced("report:slot").get().await?;
    assert_eq!(record.as_deref(), Some("completed 60000"));
    assert_eq!(run(b, 61).await?, Some(7));
    Ok(())
}

async fn caches(a: &Client, b: &Client) -> TestResult {
    let cache = a.cache("items", 10);
    let get = |value: u8| cache.get_with("pen", move || ready(Ok::<_, String>(value)));
    let failed = cache.get_with("pen", || ready(Err("down"))).await;
    assert_eq!(failed, Err(LoadError::Load(Arc::new("down"))));
    assert_eq!((*get(1).await?, *get(2).await?), (1, 1));
    assert_eq!(cache.entry_count(), 1);

    let write = b.cache::<u8>("items", 10).write_all(["ink", "pen"]);
    let written =
        write.call_to_completion(|held| ready(TestResult::Ok(held.token_of("items:pen"))));
    assert!(written.await?.is_some());
    assert_eq!(*get(3).await?, 3);
    cache.invalidate("pen");
    assert_eq!(*get(4).await?, 4);
    cache.clear();
    assert_eq!(cache.entry_count(), 0);

    let single = a.rw_lock("single").cached();
    let get = |value: u8| single.get_with(move || ready(Ok::<_, String>(value)));
    assert_eq!((*get(1).await?, *get(2).await?), (1, 1));
    single.invalidate();
    assert_eq!(*get(3).await?, 3);
    Ok(())
}

async fn pauses(a: &Client, b: &Client) -> TestResult {
    let (admin, pool) = (a.semaphore("paused", 2), b.semaphore("paused", 2).fair());
    assert_eq!(pool.size().await?, 2);
    admin.resize(0).await?;
    assert_eq!(pool.size().await?, 0);
    let waiter = tokio::spawn(pool.lock());
    let seen = snapshot_with_waiters(a, "paused", 1).await?;
    assert!(seen.is_paused && seen.holders.is_empty());
    assert_has_fields(&serde_json::to_value(&seen)?, &json!({ "is_paused": true }));
    admin.resize(2).await?;
    Ok(waiter.await??.unlock().await?)
}
