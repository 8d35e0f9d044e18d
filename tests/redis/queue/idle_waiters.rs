//! 5,000 idle waiters of one client cause fewer than 500 script calls a second.

use std::time::Duration;

use futures_util::FutureExt;
use lockwright::{Client, Owner};
use support::cluster::Cluster;
use support::progress::count_reaches;
use support::server::Server;
use support::time::eventually;
use tokio::time::{Instant, sleep, timeout};

use crate::harness::connect;
use crate::{MILLI, Result, SECOND};

const WAITERS: u64 = 5000;

/// Queues a waiter on each of many names, every other one with an owner, and observes the server.
async fn assert_few_calls(url: String, server: &Server, window: Duration) -> Result {
    let names = || (0..WAITERS).map(|number| number.to_string());
    let holder = Client::connect(url.clone()).lease(600 * SECOND).await?;
    let _held = holder.lock_all(names()).await?;
    // A busy machine can need longer than the default to answer a burst.
    let client = connect(url + "?unavailable_after=10m").await;
    for (index, name) in names().enumerate() {
        let lock = client.lock(name).lock();
        match index % 2 {
            0 => tokio::spawn(lock),
            _ => tokio::spawn(async { Owner::new().scope(lock).await }),
        };
        // Waiters that arrive at different times must still recheck together.
        if index % 5 == 0 {
            sleep(MILLI).await;
        }
    }
    let enqueued = || server.command_calls(&["rpush"]);
    count_reaches("all waiters", WAITERS, async || enqueued()).await;

    sleep(2 * SECOND).await;

    let (started, before) = (Instant::now(), server.script_calls());
    sleep(window).await;
    let rate = (server.script_calls() - before) as f64 / started.elapsed().as_secs_f64();
    println!("{rate:.0} calls per second");
    assert!(rate < 500.0, "{rate} calls per second");

    Ok(())
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn single_server_batches_rechecks() -> Result {
    let server = Server::start();
    assert_few_calls(server.url(), &server, 6 * SECOND).await
}

#[tokio::test]
#[ignore = "long: run by scripts/nightly crowd"]
async fn cluster_rechecks_less_often_nightly() -> Result {
    let cluster = Cluster::start(1, 0).await;
    assert_few_calls(cluster.url(), &cluster.nodes[0], 22 * SECOND).await
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn relaxed_waiters_keep_their_positions() -> Result {
    let cluster = Cluster::start(1, 0).await;
    let server = &cluster.nodes[0];
    let names = || (0..700).map(|number| number.to_string());
    let holder = Client::connect(cluster.url()).lease(600 * SECOND).await?;
    let _held = holder.lock_all(names().chain(["last".into()])).await?;
    let client = connect(cluster.url()).await;
    let enqueued = || server.command_calls(&["rpush"]);
    names().for_each(|name| drop(tokio::spawn(client.lock(name).lock())));
    count_reaches("all waiters", 700, async || enqueued()).await;
    sleep(3 * SECOND).await;

    // The second client's recheck gives the first 5 s to respond.
    let queue = || {
        server
            .connection()
            .ok(&["LRANGE", "lockwright:{last}:queue", "0", "-1"])
            .strings()
    };
    tokio::spawn(client.lock("last").lock());
    eventually("the last waiter", || queue().len() == 1).await;
    tokio::spawn(connect(cluster.url()).await.lock("last").lock());
    eventually("the second client", || queue().len() == 2).await;
    let order = queue();
    // After a stall of the machine, every waiter repeats its request, so wait for a quiet interval.
    // Without relaxed rechecks, each interval would have seven calls for each waiter.
    let mut calls = Vec::new();
    while calls.last().is_none_or(|&last| last >= 2 * 700) {
        assert!(calls.len() < 4, "{calls:?} calls");
        let before = server.script_calls();
        sleep(11 * SECOND).await;
        calls.push(server.script_calls() - before);
    }
    assert_eq!(queue(), order, "a live waiter was evicted");

    // No event announces an expiry, so a short wait has to recheck before its deadline.
    holder.lock("kept").await?.keep_for(SECOND).await?;
    assert!(client.lock("kept").try_lock_for(8 * SECOND).await?.is_some());

    // The same applies if it inherits the queue position of a cancelled long wait.
    let kept_at = Instant::now();
    holder.lock("inherited").await?.keep_for(2 * SECOND).await?;
    let lock = client.lock("inherited");
    let cancelled_wait = async {
        let is_cancelled = timeout(300 * MILLI, lock.lock()).await.is_err();
        assert!(is_cancelled || kept_at.elapsed() >= 2 * SECOND);
    };
    let ((), inherited) = tokio::join!(biased; cancelled_wait, lock.try_lock_for(8 * SECOND));
    assert!(inherited?.is_some());

    // Or the request of that wait, before its reply.
    holder.lock("in-flight").await?.keep_for(SECOND).await?;
    let lock = client.lock("in-flight");
    let (mut long, mut short) = (
        Box::pin(lock.lock()),
        Box::pin(lock.try_lock_for(8 * SECOND)),
    );
    assert!((&mut long).now_or_never().is_none() && (&mut short).now_or_never().is_none());
    drop(long);
    assert!(short.await?.is_some());
    Ok(())
}
