//! A paused waiter delays other clients by at most one lease.
//!
//! Each test makes single attempts at the times by which the server must have evicted the waiter,
//! so a slow machine cannot fail it.

use std::time::Duration;

use client_support::clients::wait_for_waiters;
use lockwright::{Client, Lock};
use support::server::Server;
use support::slow_link::SlowLink;
use support::time::with_timeout;
use support::worker::Worker;
use tokio::time::sleep;

use crate::harness::{connect, redisson_url};
use crate::processes::WORKER_TEST;
use crate::{MILLI, Result, SECOND};

const LEASE: Duration = Duration::from_secs(3);

fn with_lease(url: String) -> String {
    format!("{url}?lease={}s", LEASE.as_secs())
}

async fn pause_waiters(url: &str, observer: &Client) -> Worker {
    let mut worker = Worker::start(WORKER_TEST, &format!("{url} 0"));
    worker.wait_for("ready").await;
    worker.send("enqueue many");
    wait_for_waiters(observer, "a", 50).await;
    worker.signal("STOP");
    worker
}

/// The first attempt starts the server's timers, if nothing else has.
async fn assert_available_after(lock: Lock, delay: Duration) -> Result {
    drop(lock.clone().try_lock().await?);
    sleep(delay).await;
    assert!(lock.try_lock().await?.is_some(), "blocked for {delay:?}");
    Ok(())
}

async fn assert_free_lock_is_reclaimed(url: String) -> Result {
    let url = with_lease(url);
    let client = connect(url.clone()).await;
    let guard = client.fair_lock("a").await?;
    let _paused = pause_waiters(&url, &client).await;
    guard.unlock().await?;
    // Leaves time for two rechecks.
    assert_available_after(client.fair_lock("a"), LEASE * 7 / 10).await
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn unused_handoff_expires() -> Result {
    let server = Server::start();
    assert_free_lock_is_reclaimed(server.url()).await
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn unused_redisson_turn_expires() -> Result {
    let server = Server::start();
    assert_free_lock_is_reclaimed(redisson_url(&server)).await
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn unused_redlock_vote_expires() -> Result {
    let servers = [(); 3].map(|()| Server::start());
    let hosts = servers.each_ref().map(|server| format!("127.0.0.1:{}", server.port()));
    // A server votes only after one lease of uptime.
    sleep(LEASE + 2 * SECOND).await;
    assert_free_lock_is_reclaimed(format!("redlock://{}", hosts.join(","))).await
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn paused_writer_stops_blocking_readers_that_never_queue() -> Result {
    let server = Server::start();
    let url = with_lease(server.url());
    let (holder, reader) = (connect(url.clone()).await, connect(url.clone()).await);
    let _guard = holder.rw_lock("a").read().await?;
    let _paused = pause_waiters(&url, &holder).await;
    assert_available_after(reader.rw_lock("a").read(), LEASE * 4 / 10).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs Redis"]
async fn live_waiter_with_a_short_lease_is_never_evicted() -> Result {
    let server = Server::start();
    let client = Client::connect(server.url()).lease(4 * SECOND).await?;
    let guard = client.fair_lock("a").await?;
    let waiter = tokio::spawn(client.fair_lock("a").lock());
    sleep(4 * SECOND).await;
    assert_eq!(server.command_calls(&["rpush"]), 1);
    guard.unlock().await?;
    waiter.await??.unlock().await?;
    Ok(())
}

/// The round trip is longer than the short handoff lease.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs Redis"]
async fn distant_waiter_is_not_starved() -> Result {
    let server = Server::start();
    let link = SlowLink::to(server.port());
    let distant = Client::connect(link.url()).lease(1500 * MILLI).await?;
    link.set_round_trip(750 * MILLI);
    let nearby = connect(with_lease(server.url())).await;
    for _ in 0..3 {
        let lock = nearby.fair_lock("a");
        tokio::spawn(async move {
            loop {
                let _guard = lock.lock().await;
                sleep(5 * MILLI).await;
            }
        });
    }
    let _guard = with_timeout("the lock", distant.lock("a").lock()).await?;
    Ok(())
}
