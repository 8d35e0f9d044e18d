//! What 0.1.7 added: `Guard::call_to_completion`. It has no new options, flags or Cargo features.

use lockwright::Held;
use tokio::sync::oneshot;

use super::*;

async fn token(held: Held) -> Result<i64, LockError> {
    Ok(held.token())
}

pub async fn guard_call_to_completion(a: &Client, b: &Client) -> TestResult {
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
