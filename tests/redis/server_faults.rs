//! A server that is unresponsive, busy or out of memory.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::time::Duration;

use client_support::clients::{wait_for_waiters, wait_until_no_locks};
use futures_util::future::{join_all, try_join_all};
use lockwright::{Client, Lock, LockError, Owner};
use support::proxy::{Direction, Proxy};
use support::resp::Reply;
use support::server::Server;
use support::time::{eventually, with_timeout, within};
use tokio::time::{Instant, sleep};

use crate::harness::{ContendedLock, MARGIN, command, connect};
use crate::{MILLI, Result, SECOND};

/// Tasks in the local queue must fail as promptly as the task that sent the request.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs Redis"]
async fn unresponsive_server_times_out_and_leaks_nothing() -> Result {
    let assert_unavailable = async |lock: Lock, blocking: bool, limit: Duration| {
        let started = Instant::now();
        let request = async {
            if blocking {
                lock.lock().await.map(Some)
            } else {
                lock.try_lock().await
            }
        };
        let reply = within(limit + SECOND + MARGIN, request).await;
        assert!(matches!(reply, Err(LockError::Unavailable(_))), "{reply:?}");
        let elapsed = started.elapsed();
        assert!(elapsed > limit, "{elapsed:?}");
    };
    join_all(["stopped", "lost", "refused"].map(async |fault| {
        let server = Server::start();
        let proxy = Proxy::to(server.port());
        let client = Client::connect(proxy.url()).unavailable_after(3 * SECOND).await?;
        match fault {
            "stopped" => server.signal("STOP"),
            "lost" => [Direction::ToServer, Direction::ToClient]
                .into_iter()
                .for_each(|direction| proxy.black_hole(direction)),
            _ => {
                proxy.refuse(true);
                proxy.disconnect();
            }
        }
        let many =
            join_all((0..100).map(|_| assert_unavailable(client.lock("a"), true, 3 * SECOND)));
        tokio::join!(
            many,
            assert_unavailable(client.lock("b"), false, SECOND),
            assert_unavailable(client.fair_lock("c"), true, 3 * SECOND),
            async {
                let any = client.lock_any(["d", "e"]).lock().await;
                assert!(matches!(any, Err(LockError::Unavailable(_))), "{any:?}");
            }
        );
        server.signal("CONT");
        proxy.heal();
        wait_until_no_locks(&client).await;
        Ok(())
    }))
    .await
    .into_iter()
    .collect()
}

/// One task polls the server on behalf of all local waiters, and its replies count for all of them.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs Redis"]
async fn queue_time_does_not_count_as_unavailability() -> Result {
    let server = Server::start();
    let (holder, waiter) = (connect(server.url()).await, Client::connect(server.url()));
    let (guard, waiter) = (
        holder.lock("a").await?,
        waiter.unavailable_after(6 * SECOND).await?,
    );
    let acquire_and_release = async |lock: Lock| anyhow::Ok(lock.lock().await?.unlock().await?);
    let waiters = try_join_all((0..3).map(|_| acquire_and_release(waiter.fair_lock("a"))));
    let outage = async {
        wait_for_waiters(&holder, "a", 3).await;
        sleep(6 * SECOND).await;
        server.signal("STOP");
        sleep(2500 * MILLI).await;
        server.signal("CONT");
        anyhow::Ok(guard.unlock().await?)
    };
    with_timeout("the lock", async { tokio::try_join!(waiters, outage) }).await?;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs Redis"]
async fn out_of_memory_refuses_only_new_locks() -> Result {
    let contended = ContendedLock::new().await?;
    let short = Client::connect(contended.server.url()).lease(4 * SECOND).await?;
    let (owner, shared) = (Owner::new(), contended.holder.rw_lock("c").read().await?);
    let guards = [
        owner.scope(short.lock("b")).await?,
        short.rw_lock("c").read().await?,
        short.semaphore("d", 2).await?,
    ];
    command(&contended.server, "CONFIG SET maxmemory 1");
    owner.scope(short.lock("b")).await?.unlock().await?;
    contended.holder.rw_lock("c").read().await?.unlock().await?;
    short.rw_lock("c").read().await?.keep_for(MILLI).await?;
    shared.unlock().await?;
    let full = short.lock("e").lock().await;
    assert!(
        matches!(&full, Err(LockError::Refused(message)) if message.contains("OOM")),
        "{full:?}"
    );
    sleep(4500 * MILLI).await;
    assert!(guards.iter().all(|guard| guard.is_held()));
    for guard in guards {
        guard.unlock().await?;
    }
    contended.assert_handoff_within(SECOND).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs Redis"]
async fn blocking_script_only_delays_requests() -> Result {
    let contended = ContendedLock::new().await?;
    let dropped = contended.holder.lock("b").await?;
    let mut busy = contended.server.connection();
    busy.send(&["EVAL", "while true do end", "0"]);
    eventually("BUSY", || {
        matches!(
            contended.server.connection().call(&["PING"]),
            Reply::Error(_)
        )
    })
    .await;
    drop(dropped);
    let new = tokio::spawn(contended.holder.lock("b").lock());
    sleep(2 * SECOND).await;
    command(&contended.server, "SCRIPT KILL");
    with_timeout("the lock", new).await??.unlock().await?;
    contended.assert_handoff_within(SECOND).await
}

/// Retrying requests that are merely queued would add load, and the server would never catch up.
///
/// The runtime has one thread, because a worker that the operating system deschedules for long
/// enough counts as blocked, and fred's connection is then replaced.
#[tokio::test]
#[ignore = "needs Redis"]
async fn busy_server_is_not_treated_as_unresponsive() -> Result {
    let server = Server::start();
    let proxy = Proxy::to(server.port());
    let client = connect(proxy.url()).await;
    let (mut other, stop) = (server.connection(), Arc::new(AtomicBool::new(false)));
    let background_load = std::thread::spawn({
        let stop = stop.clone();
        // The server reads about 50 requests between two of these scripts.
        move || {
            while !stop.load(SeqCst) {
                drop(other.ok(&["EVAL", "for i = 1, 4e6 do end", "0"]))
            }
        }
    });
    let calls = (0..4_000).map(|name| tokio::spawn(client.lock(name.to_string()).lock()));
    let calls: Vec<_> = calls.collect();
    for call in calls {
        assert!(with_timeout("the lock", call).await??.is_held());
    }
    assert_eq!(proxy.connections(), 1);
    stop.store(true, SeqCst);
    background_load.join().expect("the load thread should not panic");
    Ok(())
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn slot_is_recorded_on_a_full_server() -> Result {
    let server = Server::start();
    let (one, other) = (connect(server.url()).await, connect(server.url()).await);
    let slot = std::time::SystemTime::now();
    let mut second_host = None;
    let first_host = one.lock("job").call_once(slot, async |_| {
        let repeat = other.lock("job").call_once(slot, |_| async { anyhow::Ok("again") });
        second_host = Some(tokio::spawn(repeat));
        wait_for_waiters(&one, "job", 1).await;
        command(&server, "CONFIG SET maxmemory 1");
        anyhow::Ok("once")
    });
    assert_eq!(first_host.await?, Some("once"));
    assert_eq!(second_host.expect("the job has run").await??, None);
    let refused = one.fenced("value").set(1, "x").await;
    assert!(matches!(refused, Err(LockError::Refused(_))), "{refused:?}");
    Ok(())
}
