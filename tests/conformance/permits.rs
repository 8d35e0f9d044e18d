//! Occupancy queries, partial releases and resizing.

use client_support::clients::{wait_for_waiters, wait_until_no_locks};
use client_support::harness::Backend;
use lockwright::LockError;
use support::progress::try_join_steadily;
use support::time::with_timeout;

use crate::{Result, SECOND};

pub async fn is_locked_reflects_any_holder(backend: &Backend) -> Result {
    let [one, other] = backend.clients().await;
    let guard = one.lock("ab").await?;
    assert!(other.lock_all(["a", "ab"]).is_locked().await?);
    assert!(!other.lock("a*").is_locked().await?);
    guard.unlock().await?;
    assert!(!other.lock("ab").is_locked().await?);
    Ok(())
}

pub async fn available_permits_counts_weights(backend: &Backend) -> Result {
    let [one, other] = backend.clients().await;
    assert_eq!(other.semaphore("a", 5).available_permits().await?, 5);
    let _guard = one.semaphore("a", 5).weight(3).await?;
    assert_eq!(other.semaphore("a", 5).available_permits().await?, 2);
    assert_eq!(other.semaphore("a", 5).size().await?, 5);
    assert!(matches!(
        other.lock("a").available_permits().await,
        Err(LockError::Refused(_))
    ));
    Ok(())
}

pub async fn partial_release_admits_a_waiter(backend: &Backend) -> Result {
    let [one, other] = backend.clients().await;
    let mut guard = one.semaphore("a", 5).weight(5).await?;
    let pool = other.semaphore("a", 5);
    assert!(pool.try_lock().await?.is_none());
    let waiter = tokio::spawn(pool.clone().weight(2).lock());
    wait_for_waiters(&one, "a", 1).await;
    guard.release_permits(2).await?;
    let second = with_timeout("the waiter", waiter).await??;
    assert!(pool.try_lock().await?.is_none());
    assert!(matches!(
        guard.release_permits(3).await,
        Err(LockError::Refused(_))
    ));
    assert_eq!(guard.permits(), 3);
    guard.unlock().await?;
    second.unlock().await?;
    wait_until_no_locks(&one).await;
    Ok(())
}

pub async fn semaphore_is_resized_while_in_use(backend: &Backend) -> Result {
    let [one, other] = backend.clients().await;
    let (admin, pool) = (one.semaphore("a", 2), other.semaphore("a", 2));
    let first = pool.clone().weight(2).await?;
    assert!(admin.try_lock().await?.is_none());
    let waiter = tokio::spawn(pool.lock());
    wait_for_waiters(&one, "a", 1).await;
    admin.resize(3).await?;
    let second = with_timeout("the waiter", waiter).await??;
    assert!(pool.try_lock().await?.is_none());

    let too_heavy = tokio::spawn(pool.clone().weight(2).lock());
    wait_for_waiters(&one, "a", 1).await;
    admin.resize(1).await?;
    assert!(matches!(
        with_timeout("the refusal", too_heavy).await?,
        Err(LockError::Refused(_))
    ));
    first.unlock().await?;
    assert!(pool.try_lock().await?.is_none());
    second.unlock().await?;

    wait_until_no_locks(&one).await;
    assert_eq!(
        pool.available_permits().await?,
        1,
        "the size outlasts the holders"
    );
    assert!(matches!(
        pool.clone().weight(2).await,
        Err(LockError::Refused(_))
    ));
    let too_large = admin.resize(u32::MAX).await;
    assert!(matches!(too_large, Err(LockError::Refused(_))));
    assert_eq!(pool.size().await?, 1);
    admin.resize(2).await?;
    assert_eq!(pool.available_permits().await?, 2);

    let unused = one.semaphore("b", 1);
    unused.resize(2).await?;
    let _both = (
        unused.lock().await?,
        with_timeout("the lock", unused.lock()).await?,
    );
    Ok(())
}

pub async fn resize_with_another_size_is_refused(backend: &Backend) -> Result {
    let [one, other] = backend.clients().await;
    // The quote and the backslash must survive any SQL literal.
    let name = r"it's \a";
    let (pool, stray) = (one.semaphore(name, 8), other.semaphore(name, 4));
    pool.resize(8).await?;
    let first = pool.lock().await?;
    let expected = stray.try_lock().await.expect_err("another size");
    let assert_refused = async |size| match stray.resize(size).await {
        Err(error @ LockError::Refused(_)) => assert_eq!(error.to_string(), expected.to_string()),
        outcome => panic!("resizing to {size}: {outcome:?}"),
    };
    assert_refused(1).await;

    pool.resize(2).await?;
    let second = pool.lock().await?;
    // A resize to the declared size would remove the override.
    for size in [1, 4] {
        assert_refused(size).await;
        assert!(pool.try_lock().await?.is_none());
    }

    first.unlock().await?;
    second.unlock().await?;
    wait_until_no_locks(&one).await;
    assert_refused(1).await;
    assert_eq!(pool.available_permits().await?, 2);

    // The declared size can change once the override is removed, even if it is already in use.
    let _guard = stray.lock().await?;
    pool.resize(8).await?;
    stray.resize(3).await?;
    assert_eq!(stray.available_permits().await?, 2);
    Ok(())
}

pub async fn paused_semaphore_keeps_its_waiters(backend: &Backend) -> Result {
    let [one, other] = backend.clients().await;
    let (admin, pool) = (one.semaphore("a", 2), other.semaphore("a", 2).fair());
    admin.resize(3).await?;
    let running = pool.lock().await?;
    for _retry in 0..2 {
        admin.resize(0).await?;
    }
    assert_eq!(
        (pool.size().await?, pool.available_permits().await?),
        (0, 0)
    );

    let heavy = tokio::spawn(pool.clone().weight(2).lock());
    wait_for_waiters(&one, "a", 1).await;
    let light = tokio::spawn(admin.lock());
    wait_for_waiters(&one, "a", 2).await;
    running.unlock().await?;
    // Long enough for the waiters to recheck.
    assert!(pool.try_lock_for(2 * SECOND).await?.is_none());
    assert!(!heavy.is_finished() && !light.is_finished());
    assert!(!pool.is_locked().await?, "a pause is not a holder");
    let stray = one.semaphore("a", 5).resize(1).await;
    assert!(matches!(stray, Err(LockError::Refused(_))));

    admin.resize(2).await?;
    let heavy = with_timeout("the waiter", heavy).await??;
    assert!(!light.is_finished());
    heavy.unlock().await?;
    with_timeout("the waiter", light).await??.unlock().await?;
    assert_eq!(pool.size().await?, 2);
    wait_until_no_locks(&one).await;
    Ok(())
}

pub async fn concurrent_resizes_all_finish(backend: &Backend) -> Result {
    let clients: [_; 4] = backend.clients().await;
    let pools = clients.each_ref().map(|client| client.semaphore("a", 2));
    let resizes = pools.iter().cycle().zip(10..50).map(|(pool, size)| pool.resize(size));
    try_join_steadily(resizes).await?;
    assert!((10..50).contains(&pools[1].size().await?));
    pools[0].resize(2).await?;
    assert_eq!(pools[1].size().await?, 2);
    Ok(())
}

pub async fn unused_semaphore_can_be_paused(backend: &Backend) -> Result {
    let client = backend.client().await;
    let pool = client.semaphore("a", 1);
    pool.resize(0).await?;
    assert!(pool.try_lock().await?.is_none());
    let listed = &client.inspect("*").await?[0];
    assert!(listed.is_paused && listed.holders.is_empty() && listed.permits == 1);
    let waiters = [pool.lock(), pool.clone().fair().lock()].map(tokio::spawn);
    wait_for_waiters(&client, "a", 2).await;
    pool.resize(2).await?;
    let guards = with_timeout("the waiters", futures_util::future::try_join_all(waiters)).await?;
    assert!(guards.iter().all(|guard| guard.is_ok()));
    Ok(())
}
