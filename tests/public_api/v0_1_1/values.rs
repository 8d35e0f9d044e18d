//! Errors, serialized forms, and what works only on `memory://`.

use lockwright::{Config, Credentials, LoadError, LossReason};

use crate::*;

#[test]
fn load_error_keeps_its_variants() {
    let failed = LoadError::Load(Arc::new("the database is down"));
    assert_eq!(failed.to_string(), "the database is down");
    assert_eq!(failed.clone(), failed);
    let locked = LoadError::<&str>::from(LockError::Closed);
    assert_eq!(locked, LoadError::Lock(LockError::Closed));
    assert_eq!(locked.to_string(), LockError::Closed.to_string());
}

#[test]
fn passwords_are_serialized_only_if_set_and_never_shown() -> TestResult {
    let stored = json!({ "url": "memory://", "password": "hunter2" });
    let config: Config = serde_json::from_value(stored.clone())?;
    assert_eq!(config.password.as_deref(), Some("hunter2"));
    assert_has_fields(&serde_json::to_value(&config)?, &stored);
    // Earlier releases reject an unknown key.
    let plain = serde_json::to_value(Config::new("memory://"))?;
    assert_eq!(plain.get("password"), None);

    let credentials = Credentials::new("hunter2").user("web").expires_in(LONG);
    assert!(!format!("{config:?}{credentials:?}").contains("hunter2"));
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
async fn caches_expire_and_read_through() -> TestResult {
    let client = Client::connect("memory://").await?;
    let cache = client.cache("c", 8).max_age(LONG).read_through_after(SHORT);
    let single = client.rw_lock("c:a").cached();
    let single = single.max_age(LONG).read_through_after(SHORT);
    let get = async |value: u8| {
        let load = || ready(Ok::<_, String>(value));
        TestResult::Ok([
            *cache.get_with("a", load).await?,
            *single.get_with(load).await?,
        ])
    };
    assert_eq!([get(1).await?, get(2).await?], [[1, 1], [1, 1]]);
    sleep(LONG + SHORT).await;
    assert_eq!(get(3).await?, [3, 3]);

    client.faults()?.start_outage();
    sleep(LONG + SHORT).await;
    assert_eq!([get(4).await?, get(5).await?], [[4, 4], [5, 5]]);
    Ok(())
}

#[test]
fn blocking_call_returns_the_result_of_the_work() -> TestResult {
    let lock = block_on(Client::connect("memory://"))?.lock("a");
    let tokens = lock.blocking_call(|outer| {
        lock.blocking_call(|inner| TestResult::Ok([outer.token(), inner.token()]))
    })?;
    assert_eq!(tokens[0], tokens[1]);
    let failed = lock.blocking_call(|_| TestResult::<()>::Err("out of stock".into()));
    assert_eq!(failed.unwrap_err().to_string(), "out of stock");
    Ok(())
}
