//! Concurrent requests share script calls, and still succeed or fail independently.
//!
//! On a single-threaded runtime, the first two of several joined requests are sent alone and the
//! others form a batch.

use client_support::clients::{connect_patiently, wait_until_no_locks};
use futures_util::FutureExt;
use futures_util::future::{join_all, try_join_all};
use lockwright::{Client, Guard, LockError};
use support::cluster::Cluster;
use support::progress::Progress;
use support::proxy::{Direction, Proxy};
use support::server::Server;
use support::time::eventually;
use tokio::time::sleep;

use crate::harness::{command, connect};
use crate::{MILLI, Result, SECOND};

/// Acquires the locks `0..count` concurrently.
async fn lock_each(client: &Client, count: usize) -> Vec<std::result::Result<Guard, LockError>> {
    let progress = Progress::default();
    let locks =
        (0..count).map(|n| client.lock(n.to_string()).lock().inspect(|_| progress.advance()));
    progress.watch(join_all(locks)).await
}

#[track_caller]
fn assert_refused(result: std::result::Result<Guard, LockError>, expected: &str) {
    assert!(
        matches!(&result, Err(LockError::Refused(message)) if message.contains(expected)),
        "{result:?}"
    );
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn every_kind_of_lock_shares_a_call() -> Result {
    let server = Server::start();
    let client = connect(server.url()).await;
    let locks = [
        client.lock("a"),
        client.lock("a2"),
        client.lock("b"),
        client.fair_lock("c"),
        client.rw_lock("d").read(),
        client.rw_lock("e").write(),
        client.semaphore("f", 2),
    ];
    let before = server.script_calls();
    let guards = try_join_all(locks.iter().map(|lock| lock.lock())).await?;
    // The first two requests are sent directly.
    assert_eq!(server.script_calls() - before, 2 + 1);
    try_join_all(guards.into_iter().map(Guard::unlock)).await?;
    assert_eq!(server.script_calls() - before, 2 * (2 + 1));
    Ok(())
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn queued_release_precedes_later_requests() -> Result {
    let server = Server::start();
    let client = connect(server.url()).await;
    drop(lock_each(&client, 10).await);
    client.fair_lock("9").try_lock().await?.expect("released").unlock().await?;
    drop(lock_each(&client, 10).await);
    assert!(client.inspect("*").await?.is_empty());
    Ok(())
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn stalled_and_dropped_callers_delay_no_others() -> Result {
    let server = Server::start();
    let client = connect(server.url()).await;
    let mut stalled = Vec::new();
    for n in 0..10 {
        let mut lock = Box::pin(client.lock(format!("stalled {n}")).lock());
        assert!((&mut lock).now_or_never().is_none());
        stalled.push(lock);
        assert!(client.lock(n.to_string()).lock().now_or_never().is_none());
    }
    assert!(lock_each(&client, 10).await.iter().all(|result| result.is_ok()));
    drop(stalled);
    wait_until_no_locks(&client).await;
    Ok(())
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn foreign_key_fails_only_its_own_request() {
    let server = Server::start();
    let client = connect(server.url()).await;
    command(&server, "SET lockwright:{3} text");
    command(&server, "HSET lockwright:{5} visits 7");
    let mut results = lock_each(&client, 10).await;
    assert_refused(results.remove(5), "data in lockwright:{5} or");
    assert_refused(results.remove(3), "data in lockwright:{3} or");
    assert!(results.iter().all(|result| result.is_ok()), "{results:?}");
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn denied_key_fails_only_its_own_request() {
    let server = Server::start();
    let client = connect(server.url()).await;
    command(&server, "ACL SETUSER default resetkeys ~lockwright:{[^3]*");
    let mut results = lock_each(&client, 10).await;
    assert_refused(results.remove(3), "NOPERM");
    assert!(results.iter().all(|result| result.is_ok()), "{results:?}");
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn batch_survives_a_script_flush() {
    let server = Server::start();
    let client = connect(server.url()).await;
    command(&server, "SCRIPT FLUSH");
    let results = lock_each(&client, 100).await;
    assert!(results.iter().all(|result| result.is_ok()), "{results:?}");
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn batch_at_maxmemory_releases_and_refuses_new_locks() -> Result {
    let server = Server::start();
    let client = connect(server.url()).await;
    let held = client.lock_all(["a", "b", "c", "d"]).await?;
    command(&server, "CONFIG SET maxmemory 1");
    drop(held);
    for result in lock_each(&client, 10).await {
        assert_refused(result, "OOM");
    }
    assert!(client.inspect("*").await?.is_empty());
    Ok(())
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn missing_replica_fails_only_the_grants_of_a_batch() -> Result {
    let server = Server::start();
    let _held = connect(server.url()).await.lock("held").await?;
    let client =
        connect_patiently(Client::connect(server.url()).replicas(1).unavailable_after(SECOND))
            .await;
    let (results, busy) = tokio::join!(lock_each(&client, 5), client.lock("held").try_lock());
    assert!(
        results.iter().all(|result| matches!(result, Err(LockError::Unavailable(_)))),
        "{results:?}"
    );
    assert!(busy?.is_none());
    assert_eq!(
        server.command_calls(&["rpush"]),
        0,
        "the attempt was retried"
    );
    Ok(())
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn requests_do_not_wait_for_earlier_replies() {
    let server = Server::start();
    let proxy = Proxy::to(server.port());
    let client = connect(proxy.url()).await;
    proxy.black_hole(Direction::ToClient);
    // In real time, a stall could make the client give up the connection halfway.
    tokio::time::pause();
    for n in 0..10 {
        tokio::spawn(client.lock(n.to_string()).lock());
        sleep(10 * MILLI).await;
    }
    tokio::time::resume();
    eventually("all requests", || {
        command(&server, "KEYS lockwright:{?}").items().len() == 10
    })
    .await;
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn cluster_batches_within_each_slot() -> Result {
    let cluster = Cluster::start(3, 0).await;
    let client = connect(cluster.url()).await;
    for guard in lock_each(&client, 4).await {
        guard?.unlock().await?;
    }
    let calls = || cluster.nodes.iter().map(Server::script_calls).sum::<u64>();
    let before = calls();
    let _guards =
        try_join_all((0..25).map(|n| client.semaphore((n % 4).to_string(), 10).lock())).await?;
    assert_eq!(calls() - before, 2 + 4);
    Ok(())
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn semaphore_burst_shares_scans_of_the_holders() -> Result {
    let server = Server::start();
    let semaphore = connect(server.url()).await.semaphore("a", 5000);
    let tasks = (0..5000).map(|_| tokio::spawn(semaphore.lock()));
    let guards = try_join_all(tasks).await?;
    assert_eq!(guards.iter().flatten().count(), 5000);
    let scans = server.command_calls(&["hgetall"]);
    assert!(scans < 100, "{scans}");
    Ok(())
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn holder_past_the_limit_is_refused() -> Result {
    let server = Server::start();
    // On a busy machine, a scan of this many holders can time out repeatedly.
    let client = connect(server.url() + "?unavailable_after=10m").await;
    let semaphore = client.semaphore("a", 20_000);
    let first = semaphore.lock().await?;
    let fill = "for n = 2, 10000 do redis.call('HSET', KEYS[1], 'other:' .. n, ARGV[1]) end";
    server.connection().ok(&[
        "EVAL",
        fill,
        "1",
        "lockwright:{a}",
        "99999999999999 1/20000 1 ",
    ]);
    assert_refused(semaphore.lock().await, "limit of 10000 holders");
    first.unlock().await?;
    semaphore.lock().await?.unlock().await?;
    Ok(())
}
