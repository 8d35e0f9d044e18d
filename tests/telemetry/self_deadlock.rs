//! The warning for a task that waits for a lock it already holds.

use std::thread;

use futures_util::FutureExt;
use futures_util::future::try_join_all;
use lockwright::{Client, LockError, Owner, block_on};
use support::logs;
use support::server::Server;
use tokio::sync::Barrier;
use tokio::time::sleep;

use crate::{MILLI, Result, SECOND};

/// Identifies the warning, both where it is expected and where it must be absent.
const WARNING: &str = "waits for";

#[tokio::test(start_paused = true)]
async fn waiting_for_own_lock_warns() -> Result {
    let (_collecting, client) = (logs::collect(), Client::connect("memory://").await?);
    let warnings = || {
        let lines = logs::thread_lines().into_iter();
        lines.filter(|line| line.contains(WARNING)).collect::<Vec<_>>()
    };
    let locks = [
        client.lock("a"),
        client.fair_lock("b"),
        client.rw_lock("c").read(),
        client.lock_all(["d", "e"]),
    ];
    for (number, lock) in locks.into_iter().enumerate() {
        let held = lock.lock().await?;
        let name = held.name().split(", ").next().unwrap();
        let again = client.lock(name);
        assert!(again.try_lock_for(SECOND).await?.is_none());
        let warning = warnings().swap_remove(number);
        assert!(
            warning.contains(&format!("lock={name:?}")) && warning.contains("one Owner"),
            "{warning}"
        );
        // A different task waiting for the lock is ordinary contention.
        assert!(tokio::spawn(again.try_lock_for(SECOND)).await??.is_none());
        assert_eq!(warnings().len(), number + 1, "{held:?}");
    }
    // Reading a cached value from within its own loader fails instead.
    let (cached, before) = (client.rw_lock("f").cached(), warnings().len());
    let load = async { cached.get(async { Ok::<_, LockError>(7) }).await.map(|value| *value) };
    assert!(matches!(cached.get(load).await, Err(LockError::Refused(_))));
    assert_eq!(warnings().len(), before);
    // A task that moves its permits to other tasks is not waiting for itself.
    let (workers, before) = (client.semaphore("workers", 2), warnings().len());
    for _ in 0..3 {
        tokio::spawn(workers.lock().await?.run(sleep(1500 * MILLI)));
    }
    assert_eq!(warnings().len(), before);
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn writes_that_one_task_joins_do_not_warn() -> Result {
    let (_collecting, client) = (logs::collect(), Client::connect("memory://").await?);
    let write = |_| client.lock("a").call_to_completion(|_| sleep(3 * SECOND).map(anyhow::Ok));
    try_join_all((0..3).map(write)).await?;
    assert_eq!(warning_count(), 0);
    Ok(())
}

fn warning_count() -> usize {
    logs::thread_lines().iter().filter(|line| line.contains(WARNING)).count()
}

#[tokio::test(start_paused = true)]
async fn jobs_that_fill_a_semaphore_and_need_it_again_warn() -> Result {
    let (_collecting, client) = (logs::collect(), Client::connect("memory://").await?);
    for pool in [client.semaphore("a", 2), client.semaphore("b", 2).fair()] {
        let (before, filled) = (warning_count(), Barrier::new(2));
        let job = || {
            pool.call(async |_| {
                filled.wait().await;
                let permit = pool.try_lock_for(10 * SECOND).await?;
                filled.wait().await;
                anyhow::Ok(permit.is_some())
            })
        };
        assert_eq!(tokio::try_join!(job(), job())?, (false, false));
        assert_eq!(warning_count(), before + 1);
    }
    assert!(logs::thread_lines().last().unwrap().contains("not reentrant"));
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn nested_permits_that_take_turns_do_not_warn() -> Result {
    let (_collecting, client) = (logs::collect(), Client::connect("memory://").await?);
    for pool in [client.semaphore("a", 2), client.semaphore("b", 2).fair()] {
        let step = |_| pool.call(|_| sleep(500 * MILLI).map(anyhow::Ok));
        pool.call(|_| try_join_all((0..40).map(step))).await?;
    }
    assert_eq!(warning_count(), 0);
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn slow_nested_steps_warn_once() -> Result {
    let (_collecting, client) = (logs::collect(), Client::connect("memory://").await?);
    for pool in [client.semaphore("a", 5), client.semaphore("b", 5).fair()] {
        let before = warning_count();
        let step = |_| pool.call(|_| sleep(2500 * MILLI).map(anyhow::Ok));
        pool.call(|_| try_join_all((0..200).map(step))).await?;
        assert_eq!(warning_count(), before + 1);
    }
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn siblings_behind_a_slow_guard_warn_once() -> Result {
    let (_collecting, client) = (logs::collect(), Client::connect("memory://").await?);
    let step = async |_| {
        let _guard = client.lock("a").await?;
        sleep(2500 * MILLI).map(anyhow::Ok).await
    };
    try_join_all((0..20).map(step)).await?;
    assert_eq!(warning_count(), 1);
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn warning_hides_neither_another_lock_nor_a_later_deadlock() -> Result {
    let (_collecting, client) = (logs::collect(), Client::connect("memory://").await?);
    let pools = [client.semaphore("a", 1), client.semaphore("b", 1)];
    for expected in [2, 4] {
        let jobs = pools.iter().map(|pool| pool.call(|_| pool.try_lock_for(15 * SECOND)));
        try_join_all(jobs).await?;
        assert_eq!(warning_count(), expected);
    }
    Ok(())
}

#[test]
fn waiting_for_another_thread_does_not_warn() -> Result {
    let client = block_on(Client::connect("memory://"))?;
    let _held = block_on(client.lock("a"))?;
    let waiter = || {
        let _collecting = logs::collect();
        assert!(block_on(client.lock("a").try_lock_for(1500 * MILLI))?.is_none());
        anyhow::Ok(logs::thread_lines())
    };
    let lines = thread::scope(|scope| scope.spawn(waiter).join().unwrap())?;
    assert!(
        !lines.iter().any(|line| line.contains(WARNING)),
        "{lines:?}"
    );
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs Redis"]
async fn slow_reentrant_acquire_does_not_warn() -> Result {
    let _collecting = logs::collect();
    let server = Server::start();
    let client = Client::connect(server.url()).await?;
    let reenter = async {
        let _held = client.lock("a").await?;
        server.signal("STOP");
        let again = client.lock("a");
        let again = tokio::join!(again.lock(), async {
            sleep(1500 * MILLI).await;
            server.signal("CONT");
        });
        again.0.map(drop)
    };
    Owner::new().scope(reenter).await?;
    assert!(!logs::thread_lines().iter().any(|line| line.contains(WARNING)));
    Ok(())
}
