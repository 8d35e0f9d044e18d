//! The methods that run work under a lock, the call paths that let it re-enter, and slots.

use lockwright::{CallPath, Held, LossReason, WithError, current_slot};
use tokio::sync::oneshot;

use super::*;

pub async fn check(target: &Target, a: &Client, b: &Client) -> TestResult {
    step(scopes(a, b)).await?;
    step(calls(a, b)).await?;
    step(skipped_calls(a, b)).await?;
    step(call_paths(a)).await?;
    step(guard_call(a, b)).await?;
    step(guard_call_to_completion(a, b)).await?;
    if !target.is(&["redisson"]) {
        step(slots(a, b)).await?;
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

async fn skipped_calls(a: &Client, b: &Client) -> TestResult {
    let attempt = |client: &Client| client.lock("skipped").try_call(|_| ready(TestResult::Ok(7)));
    let nested = a
        .lock("skipped")
        .try_call(async |_| TestResult::Ok([attempt(a).await?, attempt(b).await?]));
    assert_eq!(nested.await?, Some([Some(7), None]));
    assert_eq!(attempt(b).await?, Some(7));
    Ok(())
}

async fn call_paths(a: &Client) -> TestResult {
    let lock = a.lock("path");
    let work = lock.call(async |_| {
        let (path, is_held) = (CallPath::current(), || lock.is_held_by_caller());
        assert!(!CallPath::empty().sync_scope(is_held));
        assert!(CallPath::empty().sync_scope(|| path.sync_scope(is_held)));
        Ok(())
    });
    work.await
}

async fn guard_call(a: &Client, b: &Client) -> TestResult {
    let guard = a.lock("guard-call").await?;
    let token = guard.token();
    let work = guard.call(async |held| {
        assert!(b.lock("guard-call").try_lock().await?.is_none());
        a.lock("guard-call").call(async |_| TestResult::Ok(held.token())).await
    });
    assert_eq!(work.await?, token);

    let guard = b.lock("guard-call").await?;
    let failed = guard.call(|_| ready(TestResult::<()>::Err("no paper".into()))).await;
    assert_eq!(failed.unwrap_err().to_string(), "no paper");
    Ok(a.lock("guard-call").await?.unlock().await?)
}

async fn token(held: Held) -> Result<i64, LockError> {
    Ok(held.token())
}

async fn guard_call_to_completion(a: &Client, b: &Client) -> TestResult {
    let is_free = async || TestResult::Ok(b.lock("write").try_lock_for(LONG).await?.is_some());

    let guard = a.lock("write").await?;
    let expected = guard.token();
    assert_eq!(
        owned::<Result<i64, LockError>>(guard.call_to_completion(token)).await,
        Ok(expected)
    );
    assert!(is_free().await?);

    // The work's own error type is returned, and the work can re-enter.
    let lock = a.lock("write");
    let failed = lock.lock().await?.call_to_completion(async move |_| {
        lock.call(token).await?;
        TestResult::<()>::Err("declined".into())
    });
    assert_eq!(failed.await.unwrap_err().to_string(), "declined");
    assert!(is_free().await?);

    // A dropped caller neither cancels the work nor releases its lock.
    let ((start, started), (end, ended)) = (oneshot::channel(), oneshot::channel());
    let write = a.lock("write").await?.call_to_completion(async move |_| {
        let _ = start.send(());
        TestResult::Ok(ended.await?)
    });
    tokio::select! {
        result = write => panic!("the work has ended: {result:?}"),
        result = started => result?,
    }
    assert!(b.lock("write").try_lock().await?.is_none());
    assert_eq!(end.send(()), Ok(()));
    assert!(is_free().await?);
    Ok(())
}

async fn slots(a: &Client, b: &Client) -> TestResult {
    let run = |client: &Client, seconds| {
        let slot = UNIX_EPOCH + Duration::from_secs(seconds);
        let lock = client.lock("report");
        lock.call_once(slot, |_| ready(TestResult::Ok(7)))
    };
    assert_eq!(run(a, 60).await?, Some(7));
    assert_eq!([run(b, 60).await?, run(b, 59).await?], [None, None]);
    let record = b.fenced("report:slot").peek().await?;
    assert_eq!(record.as_deref(), Some("completed 60000"));
    assert_eq!(run(b, 61).await?, Some(7));
    Ok(())
}

#[test]
fn current_slot_is_a_multiple_of_the_period() -> TestResult {
    let slot = current_slot(Duration::from_secs(3600))?.duration_since(UNIX_EPOCH)?;
    assert!(slot.as_millis().is_multiple_of(3_600_000));
    assert!(slot.abs_diff(UNIX_EPOCH.elapsed()?) < Duration::from_secs(7200));
    assert!(matches!(
        current_slot(Duration::ZERO),
        Err(LockError::Refused(_))
    ));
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

#[tokio::test(start_paused = true)]
async fn guard_call_is_interrupted_by_a_loss() -> TestResult {
    let client = connect("interrupted").await?;
    let guard = client.lock("a").await?;
    client.faults()?.start_outage();
    let result = guard.call(|_| pending::<Result<(), LockError>>()).await;
    assert!(
        matches!(result, Err(LockError::Interrupted { .. })),
        "{result:?}"
    );
    Ok(())
}

/// An ACL that lists each kind of key names this pattern.
#[cfg(feature = "driver")]
#[tokio::test]
#[ignore = "needs Redis"]
async fn receipt_keeps_its_key_and_expires() -> TestResult {
    let server = support::server::Server::start();
    let client = Client::connect(server.url()).await?;
    client.lock("a").call_to_completion(async |_| TestResult::Ok(())).await?;

    let mut admin = server.connection();
    let receipts = admin.ok(&["KEYS", "lockwright:{*}:done:*"]).strings();
    assert_eq!(receipts.len(), 1);
    assert!((1..=30_000).contains(&admin.ok(&["PTTL", &receipts[0]]).int()));
    assert!(client.inspect("*").await?.is_empty());
    Ok(())
}
