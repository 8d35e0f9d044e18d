//! Fair locks of every kind: FIFO order and queue positions.

use std::sync::{Arc, Mutex};

use client_support::clients::wait_for_waiters;
use client_support::harness::Backend;
use lockwright::{Client, Guard, Lock};
use support::time::{eventually, with_timeout};

use crate::Result;

pub async fn waiters_acquire_in_fifo_order(backend: &Backend) -> Result {
    let clients: [Client; 3] = backend.clients().await;
    let (guard, positions) = (
        clients[0].fair_lock("a").await?,
        Arc::new(Mutex::new(Vec::new())),
    );
    let (order, mut tasks) = (Arc::new(Mutex::new(Vec::new())), Vec::new());
    for n in 0..30 {
        let (order, positions) = (order.clone(), positions.clone());
        let lock = clients[n % 3].fair_lock("a");
        let lock = if n == 29 {
            lock.on_wait(move |position| positions.lock().unwrap().push(position))
        } else {
            lock
        };
        tasks.push(tokio::spawn(async move {
            let guard = lock.lock().await?;
            order.lock().unwrap().push(n);
            guard.unlock().await?;
            anyhow::Ok(())
        }));
        wait_for_waiters(&clients[0], "a", n + 1).await;
    }
    // A waiter can be listed before it learns its position, which a release would change.
    eventually("a position", || !positions.lock().unwrap().is_empty()).await;
    guard.unlock().await?;
    for task in tasks {
        with_timeout("the waiter", task).await??;
    }
    assert_eq!(*order.lock().unwrap(), (0..30).collect::<Vec<_>>());
    assert_eq!(positions.lock().unwrap()[0], 29);
    Ok(())
}

/// Queues `locks` one by one behind `blocker`, releases it, and expects them to enter in order.
async fn assert_fifo(client: &Client, blocker: Guard, locks: impl Iterator<Item = Lock>) -> Result {
    let (order, mut tasks) = (Arc::new(Mutex::new(Vec::new())), Vec::new());
    for (n, lock) in locks.enumerate() {
        let order = order.clone();
        tasks.push(tokio::spawn(
            lock.with(move |_| async move { order.lock().unwrap().push(n) }),
        ));
        wait_for_waiters(client, "a", n + 1).await;
    }
    let expected = Vec::from_iter(0..tasks.len());
    blocker.unlock().await?;
    for task in tasks {
        with_timeout("the waiter", task).await??;
    }
    assert_eq!(*order.lock().unwrap(), expected);
    Ok(())
}

pub async fn fair_pool_admits_tasks_in_fifo_order(backend: &Backend) -> Result {
    let clients: [Client; 2] = backend.clients().await;
    let pool = |n: usize| clients[n / 4 % 2].semaphore("a", 3).fair();
    // With one permit to pass on, the order of entry is the order of the grants.
    let _others = pool(0).weight(2).await?;
    assert_fifo(&clients[0], pool(0).await?, (0..16).map(pool)).await
}

pub async fn fair_readers_and_writers_keep_their_order(backend: &Backend) -> Result {
    let clients: [Client; 2] = backend.clients().await;
    let lock = |n: usize| match clients[n / 4 % 2].rw_lock("a") {
        lock if n % 3 == 2 => lock.read().fair(),
        lock => lock.write().fair(),
    };
    assert_fifo(&clients[0], lock(0).await?, (0..16).map(lock)).await
}
