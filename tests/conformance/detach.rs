//! Passing a held lock to another client.

use client_support::clients::{wait_for_waiters, wait_until_no_locks};
use client_support::harness::Backend;
use lockwright::{Detached, Lock, LockError, Owner};
use support::time::with_timeout;
use tokio::time::sleep;

use crate::{HOUR, MILLI, Result, SECOND};

pub async fn handle_resumes_once_without_a_gap(backend: &Backend) -> Result {
    let [one, other, rival] = backend.clients().await;
    for lock in [
        one.rw_lock("a").write(),
        one.rw_lock("a").read(),
        one.fair_lock("a").lease(20 * SECOND),
        one.semaphore("a", 5).weight(3),
        one.lock_all(["a", "b"]),
    ] {
        let guard = lock.await?;
        let (token, permits) = (guard.token(), guard.permits());
        let waiter = tokio::spawn(rival.rw_lock("a").write().lock());
        wait_for_waiters(&one, "a", 1).await;
        let json = serde_json::to_string(&guard.detach(HOUR).await?)?;
        let handle: Detached = serde_json::from_str(&json)?;

        let guard = match tokio::join!(one.resume(&handle), other.resume(&handle)) {
            (Ok(guard), Err(LockError::Lost)) | (Err(LockError::Lost), Ok(guard)) => guard,
            both => panic!("expected exactly one guard: {both:?}"),
        };
        assert_eq!((guard.token(), guard.permits()), (token, permits));
        assert!(one.inspect("a").await?[0].holders[0].left <= Some(30 * SECOND));
        assert!(!waiter.is_finished());
        guard.unlock().await?;
        let next = with_timeout("the waiter", waiter).await??;
        assert!(next.token() > token);
        next.unlock().await?;
        assert_eq!(other.resume(&handle).await.err(), Some(LockError::Lost));
    }
    wait_until_no_locks(&one).await;
    Ok(())
}

pub async fn raised_token_does_not_prevent_a_detach(backend: &Backend) -> Result {
    let [one, other] = backend.clients().await;
    let raise = async || {
        let both = Lock::all([other.rw_lock("a").read(), other.lock("b")]).await?;
        anyhow::Ok(both.unlock().await?)
    };
    let guard = one.rw_lock("a").read().await?;
    let token = guard.token();
    raise().await?;
    let handle = guard.detach(HOUR).await?;
    raise().await?;
    assert_eq!(other.resume(&handle).await?.token(), token);
    wait_until_no_locks(&one).await;
    Ok(())
}

pub async fn handle_outlives_its_client_until_it_expires(backend: &Backend) -> Result {
    let [one, other] = backend.clients().await;
    let lasting = one.lock("a").await?.detach(HOUR).await?;
    let expiring = one.lock("b").await?.detach(50 * MILLI).await?;
    let reentered = one.lock("c").with(async |_| one.lock("c").await?.detach(HOUR).await).await?;
    assert!(matches!(reentered, Err(LockError::Refused(_))));
    one.close().await;

    other.resume(&lasting).await?.unlock().await?;
    let partly_lost = other.lock_all(["x", "y", "z"]).await?.detach(HOUR).await?;
    other.force_release(&other.inspect("y").await?[0]).await?;
    assert_eq!(
        other.resume(&partly_lost).await.err(),
        Some(LockError::Lost)
    );
    with_timeout("the lock", other.lock_all(["x", "z"]).lock())
        .await?
        .unlock()
        .await?;

    let successor = with_timeout("the lock", other.lock("b").lock()).await?;
    assert_eq!(other.resume(&expiring).await.err(), Some(LockError::Lost));
    Ok(successor.unlock().await?)
}

pub async fn reentered_lock_is_not_detached(backend: &Backend) -> Result {
    let [one, other] = backend.clients().await;
    for (outer, inner) in [
        (one.lock("a"), other.lock("a")),
        (one.rw_lock("b").write(), other.rw_lock("b").read()),
        (one.lock("c").max_hold(HOUR), one.lock("c").max_hold(HOUR)),
        (one.rw_lock("d").write(), one.rw_lock("d").read()),
    ] {
        // Fails on a backend that cannot detach at all.
        let handle = outer.lock().await?.detach(HOUR).await?;
        let owner = Owner::new();
        one.resume(&handle).await?.unlock().await?;
        let (outer, inner) = (owner.scope(outer).await?, owner.scope(inner).await?);
        let refusal = inner.detach(HOUR).await;
        assert!(matches!(refusal, Err(LockError::Refused(_))), "{refusal:?}");
        // The refused guard is released in the background.
        with_timeout("the inner hold to end", async {
            while one.inspect(outer.name()).await?[0].holders.len() > 1 {
                sleep(MILLI).await;
            }
            anyhow::Ok(())
        })
        .await?;
        other.resume(&outer.detach(HOUR).await?).await?.unlock().await?;
    }
    wait_until_no_locks(&one).await;
    Ok(())
}

pub async fn resumed_lock_belongs_to_its_owner(backend: &Backend) -> Result {
    let [one, other] = backend.clients().await;
    let (handle, owner) = (one.lock("a").await?.detach(HOUR).await?, Owner::new());
    let guard = owner.scope(one.resume(&handle)).await?;
    for client in [&one, &other] {
        let inner = owner.scope(client.lock("a").try_lock()).await?;
        assert!(inner.is_some());
    }
    guard.unlock().await?;
    wait_until_no_locks(&one).await;
    Ok(())
}

pub async fn resumed_lock_continues_the_local_tokens(backend: &Backend) -> Result {
    let [one, other] = backend.clients().await;
    let guard = client_support::harness::acquire_by_local_handoff(&one.lock("a")).await?;
    let (token, owner) = (guard.token(), Owner::new());
    let handle = guard.detach(HOUR).await?;
    let _resumed = owner.scope(other.resume(&handle)).await?;
    assert_eq!(owner.scope(one.lock("a")).await?.token(), token);
    Ok(())
}
