//! Server load: request counts and key expiry.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use client_support::clients::wait_until_no_locks;
use futures_util::FutureExt;
use futures_util::future::try_join_all;
use lockwright::{Client, Guard, LockError};
use support::progress::count_reaches;
use support::server::Server;
use support::time::with_timeout_after;
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

use crate::harness::{command, connect};
use crate::{MILLI, Result, SECOND};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs Redis"]
async fn idle_lock_key_expires() -> Result {
    let server = Server::start();
    let client = connect(server.url()).await;
    client.lock("a").await?.unlock().await?;
    let ttl = command(&server, "PTTL lockwright:{a}").int();
    assert!((1..=90_000).contains(&ttl), "{ttl} ms");
    client.lock("a").lease(600 * SECOND).await?.unlock().await?;
    let ttl = command(&server, "PTTL lockwright:{a}").int();
    assert!((1..=60_000).contains(&ttl), "{ttl} ms after a long lease");
    // The key must outlive its longest hold.
    client.semaphore("a", 2).await?.keep_for(3600 * SECOND).await?;
    client.semaphore("a", 2).await?.unlock().await?;
    assert!(command(&server, "PTTL lockwright:{a}").int() > 3_600_000);
    Ok(())
}

/// Reports how many jobs had run when the client first got no request through for a grace period.
fn watch_for_a_stall(
    client: &Client,
    order: &Arc<Mutex<Vec<i64>>>,
) -> watch::Receiver<Option<usize>> {
    let (client, order, (report, stall)) = (client.clone(), order.clone(), watch::channel(None));
    tokio::spawn(async move {
        loop {
            let (started, jobs) = (Instant::now(), order.lock().unwrap().len());
            sleep(SECOND / 10).await;
            while client.ping().await.is_err() {}
            if started.elapsed() >= 2 * SECOND {
                return report.send(Some(jobs));
            }
        }
    });
    stall
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn ten_thousand_waiters_stay_ordered_and_poll_rarely() -> Result {
    let server = Server::start();
    let holder = connect(server.url()).await;
    // A busy machine can need longer than the default to answer a burst.
    let client = connect(server.url() + "?unavailable_after=10m").await;
    let (guard, mut admin) = (holder.lock("a").await?, server.connection());
    let (order, mut tasks) = (Arc::new(Mutex::new(Vec::new())), Vec::new());
    let (started, stall) = (Instant::now(), watch_for_a_stall(&client, &order));
    for number in 0..10_000 {
        let (mut lock, order) = (Box::pin(client.fair_lock("a").lock()), order.clone());
        // Poll once to send the request, so that tasks are queued in numeric order.
        assert!((&mut lock).now_or_never().is_none());
        tasks.push(tokio::spawn(async move {
            let guard = lock.await?;
            order.lock().unwrap().push(number);
            guard.unlock().await?;
            anyhow::Ok(())
        }));
        if number % 100 == 99 {
            let mut length = || admin.ok(&["LLEN", "lockwright:{a}:queue"]).int();
            // If a stall has got a waiter evicted, it returns only with its own recheck.
            with_timeout_after("the queue", 30 * SECOND, async {
                while length() <= number {
                    sleep(MILLI).await;
                }
            })
            .await;
            assert_eq!(length(), number + 1);
        }
    }
    // Each recheck in a batch reads the head of the queue.
    let (idle_since, before) = (
        started.elapsed(),
        server.command_calls(&["evalsha", "lindex"]),
    );
    sleep(4 * SECOND).await;
    let calls = server.command_calls(&["evalsha", "lindex"]) - before;
    let seconds = (started.elapsed() - idle_since).as_secs();
    // Every 30 s, which only a slow machine reaches here, each waiter rechecks for itself.
    let own_rechecks = 10_000 * (started.elapsed().as_secs() / 30);
    assert!(
        calls < 500 * seconds + 2 * own_rechecks,
        "{calls} calls in {seconds} s"
    );
    guard.unlock().await?;
    // If a stall gets the client evicted, no job runs until its waiters have joined again. That takes
    // seconds of CPU time, so it counts as progress, but only twice.
    count_reaches(
        "the jobs, and the entries written",
        (2_000, 0),
        async || {
            sleep(SECOND / 10).await;
            let entries = server.command_calls(&["rpush", "linsert"]).min(30_000);
            (order.lock().unwrap().len(), entries)
        },
    )
    .await;
    // An unresponsive client is evicted, and its waiters then join again in any order.
    let was_evicted = server.command_calls(&["rpush"]) > 10_000;
    let (stall, order) = (*stall.borrow(), order.lock().unwrap().clone());
    let in_order = stall.filter(|_| was_evicted).unwrap_or(order.len());
    assert!(
        order[..in_order].iter().copied().eq(0..in_order as i64),
        "out of order (evicted: {was_evicted}, stalled after job {stall:?})"
    );
    tasks.iter().for_each(|task| task.abort());
    for task in tasks {
        task.await.unwrap_or_else(|error| {
            assert!(error.is_cancelled(), "{error}");
            Ok(())
        })?;
    }
    wait_until_no_locks(&holder).await;
    Ok(())
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn inspect_scans_a_large_keyspace_in_batches() -> anyhow::Result<()> {
    let server = Server::start();
    let client = Client::connect(server.url()).await?;
    server.connection().ok(&[
        "EVAL",
        "for i = 1, 100000 do redis.call('SET', i, '') end",
        "0",
    ]);
    let (_one, _other) = (client.lock("a").await?, client.lock("b").await?);
    let before = server.script_calls();
    assert_eq!(client.inspect("*").await?.len(), 2);
    let calls = server.script_calls() - before;
    assert!(calls < 120, "{calls}");
    Ok(())
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn operations_use_the_expected_number_of_requests() -> anyhow::Result<()> {
    let server = Server::start();
    // No renewal is due during the test.
    let connect = || Client::connect(server.url()).lease(3600 * SECOND);
    let (one, other) = (connect().await?, connect().await?);
    let mut before = server.script_calls();
    let mut calls = move |server: &Server| {
        let now = server.script_calls();
        now - std::mem::replace(&mut before, now)
    };

    one.lock("a").await?.unlock().await?;
    assert_eq!(calls(&server), 2, "uncontended acquire and release");

    let (mut first, mut second) = (
        Box::pin(one.lock("a").lock()),
        Box::pin(one.lock("a").lock()),
    );
    assert!((&mut first).now_or_never().is_none() && (&mut second).now_or_never().is_none());
    let sent = server.script_calls();
    while server.script_calls() == sent {
        tokio::task::yield_now().await;
    }
    drop(first);
    second.await?.unlock().await?;
    assert_eq!(
        calls(&server),
        2,
        "the next task reuses a cancelled task's request"
    );

    let guard = one.lock("a").await?;
    calls(&server);
    assert!(other.lock("a").try_lock().await?.is_none());
    assert_eq!(
        calls(&server),
        1,
        "try_lock on a lock held by another client"
    );
    assert!(one.lock("a").try_lock().await?.is_none());
    assert_eq!(
        calls(&server),
        0,
        "try_lock on a lock held by the same client"
    );
    guard.unlock().await?;
    calls(&server);

    let read = one.rw_lock("b").read();
    let readers = try_join_all((0..100).map(|_| read.lock())).await?;
    assert_eq!(calls(&server), 1, "100 readers");
    try_join_all(readers.into_iter().map(Guard::unlock)).await?;
    assert_eq!(calls(&server), 1, "100 readers release");
    let reads = async || read.lock().await?.unlock().await.map_err(anyhow::Error::from);
    try_join_all((0..100).map(|_| reads())).await?;
    assert_eq!(calls(&server), 2, "100 consecutive readers");

    let cached = one.rw_lock("b").cached();
    for _ in 0..100 {
        assert_eq!(*cached.get(async { Ok::<_, LockError>(7) }).await?, 7);
    }
    assert_eq!(calls(&server), 2, "a cached value and its volume lease");

    let multi = one.lock_all(["d", "e", "f"]).await?;
    assert_eq!(calls(&server), 1, "three free names");
    multi.unlock().await?;
    calls(&server);

    let lock = one.lock("c");
    try_join_all((0..1000).map(|_| async {
        lock.lock()
            .await?
            .run(tokio::task::yield_now())
            .await
            .map_err(anyhow::Error::from)
    }))
    .await?;
    let calls = calls(&server);
    assert!(
        (3..=5).contains(&calls),
        "1000 local tasks should need only occasional token refills: {calls}"
    );
    Ok(())
}

/// Leases are renewed after a third of their duration, up to twenty per request.
#[tokio::test]
#[ignore = "needs Redis"]
async fn renewals_are_batched_and_read_only_their_own_holds() -> anyhow::Result<()> {
    let server = Server::start();
    let client = Client::connect(server.url()).lease(Duration::from_secs(3)).await?;
    let guards = try_join_all((0..100).map(|n| client.lock(n.to_string()).lock())).await?;
    server.connection().ok(&["CONFIG", "RESETSTAT"]);
    tokio::time::sleep(Duration::from_secs(6)).await;
    let stats = server.connection().ok(&["INFO", "commandstats"]).text();
    assert!((5 * 2..=5 * 8).contains(&server.script_calls()), "{stats}");
    assert!(
        stats.contains("cmdstat_hmget") && !stats.contains("cmdstat_hgetall"),
        "{stats}"
    );
    try_join_all(guards.into_iter().map(Guard::unlock)).await?;
    Ok(())
}
