//! Locks over several names: `lock_all` and `lock_any`.

use std::collections::HashSet;
use std::sync::Mutex;
use std::time::Duration;

use client_support::clients::{wait_for_waiters, wait_until_no_locks};
use client_support::harness::{Backend, random_duration};
use futures_util::future::try_join_all;
use lockwright::Client;
use support::progress::Progress;
use support::progress::try_join_steadily;
use support::time::{with_timeout, with_timeout_after};
use tokio::time::sleep;

use crate::{MILLI, Result, SECOND};

pub async fn lock_all_never_deadlocks(backend: &Backend) -> Result {
    let progress = &Progress::default();
    let clients: [Client; 2] = backend.clients().await;
    let held_names = Mutex::new(HashSet::new());
    let held_names = &held_names;
    let tasks = (0..20).map(|n| {
        let client = &clients[n % 2];
        async move {
            for _ in 0..20 {
                let mut names = ["1", "2", "3", "4"].to_vec();
                fastrand::shuffle(&mut names);
                names.truncate(fastrand::usize(1..=4));
                let guard = client.lock_all(names.clone()).lock().await?;
                assert!(names.iter().all(|name| guard.name().contains(name)));
                assert!(names.iter().all(|name| held_names.lock().unwrap().insert(*name)));
                sleep(random_duration(MILLI)).await;
                assert!(names.iter().all(|name| held_names.lock().unwrap().remove(name)));
                guard.unlock().await?;
                progress.advance();
            }
            anyhow::Ok(())
        }
    });
    progress.watch(try_join_all(tasks)).await?;
    wait_until_no_locks(&clients[0]).await;
    Ok(())
}

pub async fn lock_all_backs_off_from_a_deadlock(backend: &Backend) -> Result {
    let [one, other] = backend.clients().await;
    let second_name = one.lock("b").await?;
    let both = tokio::spawn(other.lock_all(["a", "b"]).lock());
    wait_for_waiters(&one, "b", 1).await;
    with_timeout("the lock", one.lock("a").lock()).await?.unlock().await?;
    second_name.unlock().await?;
    with_timeout("both locks", both).await??.unlock().await?;
    wait_until_no_locks(&one).await;
    Ok(())
}

/// Neither name is ever free, and each wait outlasts the first backoff.
pub async fn lock_all_is_not_starved(backend: &Backend) -> Result {
    let [one, other] = backend.clients().await;
    let rivals = ["a", "a", "b", "b", "b", "b"].map(async |name| -> Result {
        loop {
            other.fair_lock(name).await?.run(sleep(450 * MILLI)).await?;
        }
    });
    let both = async {
        wait_for_waiters(&one, "b", 3).await;
        // The backoff doubles until it outlasts the queue, which takes several rounds.
        Ok(
            with_timeout_after("both locks", 40 * SECOND, one.lock_all(["a", "b"]).lock())
                .await?
                .unlock()
                .await?,
        )
    };
    tokio::select! {
        Err(error) = try_join_all(rivals) => Err(error),
        result = both => result,
    }
}

pub async fn lock_all_detects_a_name_lost_while_waiting(backend: &Backend) -> Result {
    let [one, other] = backend.clients().await;
    let guard = other.lock("b").await?;
    let mut both = tokio::spawn(one.lock_all(["a", "b"]).lock());
    wait_for_waiters(&other, "b", 1).await;
    // On a slow machine, the acquire may have backed off and released the name by itself.
    for lock in other.inspect("a").await? {
        other.force_release(&lock).await?;
    }
    let competing_guard = with_timeout("the lock", other.lock("a").lock()).await?;
    guard.unlock().await?;
    tokio::select! {
        () = wait_for_waiters(&other, "a", 1) => {}
        // The acquire completed before the client learned that it had lost the first name.
        both = &mut both => {
            with_timeout("the loss", both??.lost()).await;
            return Ok(());
        }
    }
    competing_guard.unlock().await?;
    let both = with_timeout("both locks", both).await??;
    assert!(both.is_held());
    both.unlock().await?;
    Ok(())
}

/// Tokens must also increase when the next holder is a task of the same client.
pub async fn tokens_increase_across_lock_all(backend: &Backend) -> Result {
    let (client, tokens) = (backend.client().await, Mutex::new(Vec::new()));
    let tasks = (0..20).map(async |n| {
        let lock = if n % 2 == 0 {
            client.lock("a")
        } else {
            client.lock_all(["a", "b"])
        };
        let guard = lock.lock().await?;
        tokens.lock().unwrap().push(guard.token());
        guard.unlock().await?;
        anyhow::Ok(())
    });
    try_join_steadily(tasks).await?;
    let tokens = tokens.into_inner()?;
    assert!(tokens.is_sorted(), "{tokens:?}");

    // Advance the token of one name far beyond the other's.
    for _ in 0..1000 {
        client.lock("b").await?.unlock().await?;
    }
    let both = client.lock_all(["a", "b"]).await?.token();
    assert!(client.lock("a").await?.token() > both);

    // Each local handoff uses a token, and the next client's token must exceed them all.
    let (lock, duration) = (
        client.lock("c"),
        if matches!(backend, Backend::Memory(_)) {
            100 * MILLI
        } else {
            Duration::ZERO
        },
    );
    let tokens = try_join_steadily((0..100).map(async |_| {
        let guard = lock.lock().await?;
        let token = guard.token();
        guard.run(sleep(duration)).await.map(|()| token).map_err(anyhow::Error::from)
    }));
    let mut last = tokens.await?.into_iter().max();
    last = last.max(Some(client.rw_lock("c").read().await?.token()));
    assert!(Some(backend.client().await.lock("c").await?.token()) > last);
    Ok(())
}

pub async fn lock_any_acquires_a_free_name(backend: &Backend) -> Result {
    let [one, other] = backend.clients().await;
    let shelves = |client: &Client| client.lock_any(["1", "2", "3"]);
    let guards = [
        shelves(&one).await?,
        shelves(&other).await?,
        shelves(&one).try_lock().await?.expect("one name should be free"),
    ];
    assert_eq!(
        guards.iter().map(|guard| guard.name()).collect::<HashSet<_>>().len(),
        3
    );
    assert!(shelves(&other).try_lock_for(10 * MILLI).await?.is_none());
    for shelf in ["1", "2", "3"] {
        wait_for_waiters(&one, shelf, 0).await;
    }
    let waiter = tokio::spawn(shelves(&other).lock());
    let [first, second, third] = guards;
    wait_for_waiters(&one, first.name(), 1).await;
    wait_for_waiters(&one, third.name(), 1).await;
    let name = second.name().to_owned();
    second.unlock().await?;
    let next = with_timeout("the waiter", waiter).await??;
    assert_eq!(next.name(), name);
    for guard in [first, third, next] {
        guard.unlock().await?;
    }
    // `try_lock` must find a free name while another local task, whose first choice was held, is
    // requesting all of them.
    let first_shelf = other.lock("1").await?;
    for n in 0..100 {
        // New names, because on Redlock a renewal can briefly restore a hold of the last round.
        let shelves = one.lock_any(["1".to_owned(), format!("2.{n}"), format!("3.{n}")]);
        let (waiter, attempt) = tokio::join!(shelves.lock(), shelves.try_lock());
        let _guard = waiter?;
        assert!(attempt?.is_some(), "two names should be free (round {n})");
    }
    first_shelf.unlock().await?;
    wait_until_no_locks(&one).await;
    Ok(())
}
