//! `call`, `try_call`, `blocking_call`, `timeout`, `CallPath` and `is_held_by_caller`.

use std::future::pending;

use lockwright::{CallPath, Client, Lock, LockError, LossReason, Owner, block_on};
use tokio::sync::oneshot;
use tokio::time::{sleep, timeout};

use crate::{HOUR, MILLI, Result, SECOND, clients};

#[derive(Debug, PartialEq, thiserror::Error)]
enum AppError {
    #[error("declined")]
    Declined,
    #[error(transparent)]
    Lock(#[from] LockError),
}

#[tokio::test(start_paused = true)]
async fn call_returns_the_callers_error_type() -> Result {
    async fn borrowed<'a>(lock: &Lock, text: &'a str) -> Result<&'a str> {
        lock.call(async |_| Ok(text)).await
    }
    let [one, other] = clients().await;
    let lock = one.lock("a");
    assert_eq!(borrowed(&lock, &String::from("text")).await?, "text");
    let declined = lock.call(|_| lock.call(async |_| Err::<(), _>(AppError::Declined)));
    assert_eq!(declined.await, Err(AppError::Declined));

    let limited = lock.clone().max_hold(SECOND);
    let hung = limited.call(|_| pending::<std::result::Result<(), AppError>>());
    assert!(matches!(
        hung.await,
        Err(AppError::Lock(LockError::Interrupted { lock, reason: LossReason::MaxHold, .. }))
            if lock == "a"
    ));

    let _busy = other.lock("a").await?;
    let impatient = lock.timeout(SECOND);
    let error = impatient.call(async |_| anyhow::Ok(())).await.unwrap_err();
    assert!(error.to_string().contains("timed out waiting for lock \"a\""));
    assert!(error.downcast::<LockError>()?.is_retryable());
    assert!(impatient.try_lock_for(HOUR).await?.is_none());
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn try_call_skips_the_work_only_if_another_holder_has_the_lock() -> Result {
    let [one, other] = clients().await;
    let lock = one.lock("a").timeout(HOUR);
    let nested = lock.try_call(|_| lock.try_call(async |_| anyhow::Ok(7)));
    assert_eq!(nested.await?, Some(Some(7)));
    let declined = lock.try_call(async |_| Err::<(), _>(AppError::Declined));
    assert_eq!(declined.await, Err(AppError::Declined));

    // The work's own timeout is an error, and not a skip.
    let _busy = other.lock("b").await?;
    let inner = one.lock("b").timeout(SECOND);
    let outcome = lock.try_call(|_| inner.call(async |_| Ok(()))).await;
    assert!(matches!(outcome, Err(LockError::TimedOut { lock, .. }) if lock == "b"));
    let hung = lock.clone().max_hold(SECOND).try_call(|_| pending());
    assert!(matches!(
        hung.await,
        Err::<Option<()>, _>(LockError::Interrupted { .. })
    ));

    let _busy = other.lock("a").await?;
    let started = tokio::time::Instant::now();
    let skipped: Result<Option<()>> = lock.try_call(async |_| panic!("the work ran")).await;
    assert_eq!(skipped?, None);
    assert!(started.elapsed() < SECOND, "the paused clock has advanced");
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn spawned_task_is_a_sibling_while_the_call_lasts() -> Result {
    let [one, other] = clients().await;
    let lock = one.lock("a");
    let work = async |_| {
        let path = CallPath::current();
        let first = tokio::spawn(path.clone().scope(lock.lock())).await??;
        let second = tokio::spawn(path.clone().scope(lock.try_lock())).await??;
        assert!(second.is_none());
        drop(first);
        anyhow::Ok(path)
    };
    let path = lock.call(work).await?;
    let _taken = other.lock("a").try_lock().await?.expect("a path keeps nothing");
    assert!(path.scope(lock.try_lock()).await?.is_none());

    let owner = Owner::new();
    let path = owner.scope(async { CallPath::current() }).await;
    let inherited = tokio::spawn(path.scope(async { Owner::current() })).await?;
    assert_eq!(inherited, Some(owner));
    Ok(())
}

#[test]
fn synchronous_recursion_reenters() -> Result {
    fn descend(lock: &Lock, tokens: &mut Vec<i64>) -> Result {
        lock.blocking_call(|held| {
            assert!(lock.is_held_by_caller());
            tokens.push(held.token());
            match tokens.len() {
                5 => Ok(block_on(block_on(lock.lock())?.unlock())?),
                _ => descend(lock, tokens),
            }
        })
    }
    let lock = block_on(Client::connect("memory://"))?.lock("a");
    let mut tokens = Vec::new();
    descend(&lock, &mut tokens)?;
    assert_eq!(tokens, [tokens[0]; 5]);
    assert!(!block_on(lock.is_locked())?);
    Ok(())
}

#[tokio::test]
async fn blocking_work_keeps_the_locks_of_its_cancelled_callers() -> Result {
    let [one, other] = clients().await;
    let (finish, may_finish) = oneshot::channel::<()>();
    let guard = one.lock("inner").await?;
    let blocking = guard.with_blocking(|_| may_finish.blocking_recv());
    let outer = one.lock("outer").await?.with(|_| blocking);
    assert!(timeout(MILLI, outer).await.is_err());
    assert!(other.lock("outer").try_lock().await?.is_none());
    drop(finish);
    drop(other.lock("outer").timeout(60 * SECOND).await?);
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn caller_holds_only_what_it_can_rely_on() -> Result {
    let [one, other] = clients().await;
    let rw = one.rw_lock("a");
    let held = || [rw.read(), rw.write()].map(|lock| lock.is_held_by_caller());
    assert_eq!(rw.write().with(async |_| held()).await?, [true, true]);
    assert_eq!(rw.read().with(async |_| held()).await?, [true, false]);
    let elsewhere = other.rw_lock("a").write().with(async |_| held());
    assert_eq!(elsewhere.await?, [false, false]);
    let as_owner = async {
        let _guard = rw.write().max_hold(SECOND).await?;
        let before = held();
        sleep(2 * SECOND).await;
        anyhow::Ok((before, held()))
    };
    let seen = Owner::new().scope(as_owner).await?;
    assert_eq!(seen, ([true, true], [false, false]));
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn partly_reentered_multi_lock_rises_as_a_whole() -> Result {
    let ([client], owner) = (clients().await, Owner::new());
    let work = async |_| {
        let both = client.lock_all(["a", "b"]).await?;
        let raised = owner.scope(client.lock_all(["a", "c"])).await?.token();
        assert_eq!(both.token(), raised);
        let other_name = both.with(|_| client.lock("b").with(async |held| held.token()));
        assert_eq!(other_name.await??, raised);
        anyhow::Ok(())
    };
    owner.scope(client.lock("a")).await?.with(work).await?
}

#[tokio::test(start_paused = true)]
async fn work_does_not_start_after_its_deadline() -> Result {
    let [client] = clients().await;
    let lock = client.lock("a");
    let expired = lock.clone().max_hold(std::time::Duration::ZERO);
    let attempt =
        || expired.with(|_| -> std::future::Ready<()> { panic!("the work must not start") });
    assert!(attempt().await.is_err());
    assert!(lock.with(|_| attempt()).await?.is_err());
    Ok(())
}
