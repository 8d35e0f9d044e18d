//! Reentrant acquires by an `Owner`, including upgrades and downgrades.

use std::cell::Cell;

use client_support::clients::{wait_for_waiters, wait_until_no_locks};
use client_support::harness::Backend;
use futures_util::future::try_join_all;
use lockwright::{Held, Lock, LockError, Owner};
use support::progress::while_rising;
use support::time::with_timeout;
use tokio::time::sleep;

use crate::{MILLI, Result};

pub async fn only_the_owner_can_reenter(backend: &Backend) -> Result {
    let [one, other] = backend.clients().await;
    let owner = Owner::from("a name with spaces, \n and more");
    let outer = owner.scope(one.lock("a")).await?;
    let inner = owner.scope(one.lock("a")).await?;
    let remote = Owner::from(owner.to_string()).scope(other.fair_lock("a")).await?;
    assert_eq!(
        (outer.token(), inner.token()),
        (remote.token(), remote.token())
    );
    assert!(other.lock("a").try_lock().await?.is_none());
    assert!(Owner::new().scope(other.lock("a").try_lock()).await?.is_none());

    // A client without a guard has to ask the backend.
    let third = backend.client().await;
    owner.scope(third.rw_lock("a").read()).await?.unlock().await?;
    let read_guard = owner.scope(other.rw_lock("a").read()).await?;
    assert_eq!(
        read_guard.token(),
        outer.token(),
        "a nested read should share the write's token"
    );
    for guard in [outer, inner, remote] {
        guard.unlock().await?;
    }
    assert!(
        other.lock("a").try_lock().await?.is_none(),
        "the read lock should still be held"
    );
    let other_reader = one.rw_lock("a").read().await?;
    assert_eq!(
        owner.scope(other.lock("a")).await.err(),
        Some(LockError::Deadlock)
    );
    assert!(owner.scope(other.lock("a").try_lock()).await?.is_none());
    other_reader.unlock().await?;
    owner.scope(other.lock("a")).await?.unlock().await?;
    read_guard.unlock().await?;
    wait_until_no_locks(&one).await;
    Ok(())
}

pub async fn write_downgrades_to_read_atomically(backend: &Backend) -> Result {
    let [one, other] = backend.clients().await;
    let rw = one.rw_lock("a");
    let work = async {
        let write_guard = rw.write().await?;
        let waiter = tokio::spawn(other.rw_lock("a").write().lock());
        wait_for_waiters(&one, "a", 1).await;
        let read_guard = rw.read().await?;
        write_guard.unlock().await?;
        assert!(Owner::new().scope(other.rw_lock("a").write().try_lock()).await?.is_none());
        assert!(!waiter.is_finished());
        read_guard.unlock().await?;
        with_timeout("the waiter", waiter).await??.unlock().await?;
        anyhow::Ok(())
    };
    Owner::new().scope(work).await
}

pub async fn owner_reenters_within_one_client(backend: &Backend) -> Result {
    let [one, other] = backend.clients().await;
    let (rw, owner) = (one.rw_lock("a"), Owner::new());
    let (first, second) = tokio::try_join!(owner.scope(rw.write()), owner.scope(rw.write()))?;
    let read = owner.scope(rw.read()).await?;
    assert_eq!(first.token(), second.token());
    for guard in [first, second, read] {
        assert!(other.rw_lock("a").write().try_lock().await?.is_none());
        guard.unlock().await?;
    }
    wait_until_no_locks(&one).await;
    Ok(())
}

pub async fn waiter_follows_its_owner_in_another_client(backend: &Backend) -> Result {
    let [one, other] = backend.clients().await;
    let owner = Owner::new();
    let spawn_owned = |lock: Lock| {
        let owner = owner.clone();
        tokio::spawn(async move { owner.scope(lock).await })
    };
    let guard = one.fair_lock("a").await?;
    let first = spawn_owned(one.fair_lock("a"));
    wait_for_waiters(&one, "a", 1).await;
    let _stranger = tokio::spawn(other.fair_lock("a").lock());
    wait_for_waiters(&one, "a", 2).await;
    let second = spawn_owned(other.fair_lock("a"));
    wait_for_waiters(&one, "a", 3).await;
    guard.unlock().await?;
    let first = with_timeout("the waiter", first).await??;
    assert_eq!(
        with_timeout("the waiter", second).await??.token(),
        first.token()
    );

    let both = owner.scope(one.lock_all(["p", "q"])).await?;
    let token = owner.scope(other.lock("p")).await?.token();
    // Redisson's format cannot raise a stored token.
    assert!(token == both.token() || backend.is_redisson());
    Ok(())
}

pub async fn owners_do_not_crowd_out_other_tasks(backend: &Backend) -> Result {
    let lock = backend.client().await.lock("a");
    let (plain_turns, owner_turns) = (Cell::new(0), Cell::new(0));
    let work = async |turns: &Cell<u32>| {
        while plain_turns.get() + owner_turns.get() < 80 {
            let guard = lock.lock().await?;
            turns.set(turns.get() + 1);
            guard.run(sleep(15 * MILLI)).await?;
        }
        anyhow::Ok(())
    };
    let turns = || plain_turns.get() + owner_turns.get();
    while_rising(
        turns,
        try_join_all((0..16).map(async |n| {
            if n % 2 == 0 {
                work(&plain_turns).await
            } else {
                Owner::new().scope(work(&owner_turns)).await
            }
        })),
    )
    .await?;
    assert!(
        plain_turns.get() * 2 > owner_turns.get(),
        "{plain_turns:?} against {owner_turns:?}"
    );
    Ok(())
}

pub async fn nested_lock_all_keeps_outer_tokens_valid(backend: &Backend) -> Result {
    let [one, other] = backend.clients().await;
    let owner = Owner::new();
    let outer = owner.scope(one.lock_all(["p", "r"])).await?;
    let original = outer.token_of("p");
    let last_of_q = other.lock("q").await?.token();
    let inner = owner.scope(one.lock_all(["p", "q"])).await?;
    let token = inner.token();
    assert!(token > last_of_q);
    assert_eq!(inner.token_of("p"), original);
    inner.unlock().await?;
    assert_eq!(outer.token(), token);
    outer.unlock().await?;
    for name in ["p", "q", "r"] {
        assert!(other.lock(name).await?.token() > token);
    }

    let nest = async |outer: Held| {
        let inner = one.lock_all(["p", "q"]).await?;
        assert_eq!(outer.token(), inner.token());
        anyhow::Ok(inner.token())
    };
    let (token, next) = tokio::join!(biased; one.lock("p").with(nest), one.lock("p").lock());
    assert!(next?.token() > token??);
    Ok(())
}

pub async fn downgrade_admits_readers_but_no_writer(backend: &Backend) -> Result {
    let [one, other] = backend.clients().await;
    let mut guard = one.rw_lock("a").write().await?;
    guard.downgrade().await?;
    assert!(other.rw_lock("a").read().try_lock().await?.is_some());

    let mut guard = one.rw_lock("b").write().await?;
    let token = guard.token();
    let writers = [&one, &other]
        .map(|client| tokio::spawn(client.rw_lock("b").write().with(async |held| held.token())));
    wait_for_waiters(&one, "b", 1).await;
    guard.downgrade().await?;
    wait_for_waiters(&one, "b", 2).await;
    assert_eq!(guard.token(), token);
    guard.unlock().await?;
    for writer in writers {
        assert!(with_timeout("the writer", writer).await?? > token);
    }

    let mut revoked = one.rw_lock("c").write().await?;
    other.force_release(&other.inspect("c").await?[0]).await?;
    assert_eq!(revoked.downgrade().await, Err(LockError::Lost));
    assert!(!revoked.is_held());
    Ok(())
}

/// Returns whether the lock's owner can be stored after the lock has been acquired.
fn can_assign_owner(backend: &Backend) -> bool {
    let url = backend.url();
    !["redisson", "etcd", "zookeeper"].iter().any(|scheme| url.starts_with(scheme))
}

pub async fn owner_below_a_caller_reenters_from_another_client(backend: &Backend) -> Result {
    let [one, other] = backend.clients().await;
    let (lock, owner) = (one.lock("a"), Owner::new());
    let work = async |_| {
        let guard = owner.scope(lock.lock()).await?;
        owner.scope(lock.lock()).await?.unlock().await?;
        let remote = owner.scope(other.lock("a").try_lock()).await?;
        assert_eq!(remote.is_some(), can_assign_owner(backend));
        guard.unlock().await?;
        let sibling = lock.try_lock().await?;
        assert_eq!(sibling.is_none(), remote.is_some(), "the owner still holds");
        drop((sibling, remote));
        with_timeout("the lock", lock.lock()).await?.unlock().await?;
        anyhow::Ok(())
    };
    lock.call(work).await?;
    wait_until_no_locks(&one).await;
    Ok(())
}

pub async fn owner_in_another_client_continues_the_local_tokens(backend: &Backend) -> Result {
    let [one, other] = backend.clients().await;
    let (lock, owner) = (one.lock("a"), Owner::new());
    let guard = client_support::harness::acquire_by_local_handoff(&lock).await?;
    let expected = can_assign_owner(backend).then_some(guard.token());
    let remote = guard.with(|_| owner.scope(lock.call(|_| other.lock("a").try_lock())));
    assert_eq!(remote.await??.map(|guard| guard.token()), expected);
    Ok(())
}
