//! Leases are renewed, and losses noticed, in time.

use std::cell::RefCell;
use std::thread;

use client_support::clients::{wait_for_waiters, wait_until_no_locks};
use lockwright::{Client, Guard, LossReason, block_on};
use support::server::Server;
use support::time::{eventually, with_timeout};
use tokio::time::sleep;

use crate::harness::{command, connect};
use crate::{MILLI, Result, SECOND};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs Redis"]
async fn outage_after_a_handoff_does_not_lose_the_lock() -> Result {
    let server = Server::start();
    let holder = connect(server.url()).await;
    let waiter = Client::connect(server.url()).lease(600 * SECOND).await?;
    let first = holder.lock("a").await?;
    let next = tokio::spawn(waiter.lock("a").lock());
    wait_for_waiters(&holder, "a", 1).await;
    first.unlock().await?;
    let guard = next.await??;
    eventually("the full lease", || guard.remaining() > 500 * SECOND).await;
    command(&server, "CLIENT PAUSE 5000 ALL");
    Ok(guard.run(sleep(6 * SECOND)).await?)
}

/// The background task owns the second connection, so that closes only when the task has ended.
#[tokio::test]
#[ignore = "needs Redis"]
async fn standby_ends_once_it_has_extended_a_handoff() -> Result {
    let server = Server::start();
    let holder = connect(server.url()).await;
    let waiter = Client::connect(server.url()).lease(600 * SECOND).await?;
    let first = holder.lock("a").await?;
    let release = async {
        wait_for_waiters(&holder, "a", 1).await;
        tokio::spawn(first.unlock());
    };
    let (guard, ()) = tokio::join!(waiter.lock("a").lock(), release);
    let (guard, connections) = (guard?, server.clients().len());
    // This blocks the clients' runtime.
    block_in_another_runtime(async {
        eventually("the full lease", || guard.remaining() > 500 * SECOND).await;
        eventually("the standby to end", || {
            server.clients().len() <= connections
        })
        .await;
    });
    Ok(guard.unlock().await?)
}

fn block_in_another_runtime(future: impl Future<Output = ()> + Send) {
    thread::scope(|scope| drop(scope.spawn(|| block_on(future))));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 8)]
#[ignore = "needs Redis"]
async fn one_blocked_worker_does_not_stop_renewal() -> Result {
    let server = Server::start();
    let client = Client::connect(server.url()).lease(3 * SECOND).await?;
    let work = async {
        // A timer wakes the task on the worker that drives the runtime's I/O.
        sleep(50 * MILLI).await;
        thread::sleep(5 * SECOND);
    };
    Ok(tokio::spawn(client.lock("a").await?.run(work)).await??)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs Redis"]
async fn retained_hold_is_not_trusted_beyond_a_third_of_the_lease() -> Result {
    let server = Server::start();
    let keeper = Client::connect(server.url()).lease(9 * SECOND).keep_free().await?;
    keeper.lock("a").await?.unlock().await?;
    keeper.rw_lock("b").read().await?.unlock().await?;
    command(&server, "FLUSHALL");
    let _other = connect(server.url()).await.lock_all(["a", "b"]).await?;
    sleep(3 * SECOND).await;
    assert!(keeper.lock("a").try_lock().await?.is_none());
    assert!(keeper.rw_lock("b").read().try_lock().await?.is_none());
    Ok(())
}

/// The guards are dropped after tokio's own thread-local context.
#[test]
#[ignore = "needs Redis"]
fn guards_in_a_thread_local_are_released_at_thread_exit() -> Result {
    thread_local!(static GUARDS: RefCell<Vec<Guard>> = const { RefCell::new(Vec::new()) });
    // After any pause in the process, reading tokio's clock needs that context too.
    tokio::runtime::Builder::new_current_thread()
        .enable_time()
        .start_paused(true)
        .build()?;
    let server = Server::start();
    for url in [server.url(), "memory://".to_owned()] {
        let client = block_on(connect(url));
        let locks = [
            client.lock("a"),
            client.fair_lock("b"),
            client.rw_lock("c").read(),
            client.semaphore("d", 2),
            client.lock_all(["e", "f"]),
        ];
        let acquire = || {
            GUARDS
                .with_borrow_mut(|guards| guards.extend(locks.map(|lock| block_on(lock).unwrap())))
        };
        thread::spawn(acquire).join().unwrap();
        block_on(wait_until_no_locks(&client));
    }
    Ok(())
}

/// The lock's keys go back to a time at which the holder was a waiter, as after a lagging replica's promotion.
#[tokio::test]
#[ignore = "needs Redis"]
async fn forgotten_hold_leaves_the_queue_while_its_guard_exists() -> Result {
    let server = Server::start();
    let holder = Client::connect(server.url()).lease(600 * SECOND).await?;
    let waiter = Client::connect(server.url()).lease(6 * SECOND).await?;
    let first = holder.lock("a").await?;
    let next = tokio::spawn(waiter.lock("a").lock());
    wait_for_waiters(&holder, "a", 1).await;
    let keys = ["lockwright:{a}", "lockwright:{a}:queue"];
    for key in keys {
        command(&server, &format!("COPY {key} saved:{key}"));
    }
    first.unlock().await?;
    let guard = next.await??;

    // The queue comes first, because a renewal between the two commands must still succeed.
    for key in keys.iter().rev() {
        command(&server, &format!("RENAME saved:{key} {key}"));
    }
    with_timeout("the loss", guard.lost()).await;
    assert_eq!(guard.loss_reason(), Some(LossReason::Forgotten));
    eventually("the queue to be empty", || {
        command(&server, "LLEN lockwright:{a}:queue").int() == 0
    })
    .await;
    Ok(())
}
