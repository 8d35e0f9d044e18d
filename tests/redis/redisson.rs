//! Crashes, pauses and owners in the Redisson format. `tests/backends` has the tests against Java.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};

use client_support::clients::wait_for_waiters;
use lockwright::{Client, Owner};
use support::proxy::{Fault, Proxy};
use support::server::Server;
use support::time::{eventually, with_timeout};
use support::worker::Worker;

use crate::harness::{command, connect, redisson_url};
use crate::processes::WORKER_TEST;
use crate::{MILLI, Result, SECOND};

async fn start_worker(server: &Server, command: &str) -> Worker {
    let mut worker = Worker::start(WORKER_TEST, &format!("{}?lease=2s 0", redisson_url(server)));
    worker.wait_for("ready").await;
    worker.send(command);
    worker
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn fair_waiter_is_listed_only_once_it_has_its_place() -> Result {
    let server = Server::start();
    let (client, proxy) = (
        connect(redisson_url(&server)).await,
        Proxy::to(server.port()),
    );
    let url = format!(
        "redisson://127.0.0.1:{}?unavailable_after=10m",
        proxy.port()
    );
    let (guard, late) = (client.fair_lock("a").await?, connect(url).await);
    // The operation that follows the subscription.
    proxy.inject("\r\nqueue\r\n", Fault::Drop, usize::MAX);
    let waiter = tokio::spawn(late.fair_lock("a").lock());
    let channels = || command(&server, "PUBSUB CHANNELS redisson_lock__channel:*").strings();
    eventually("the subscription", || !channels().is_empty()).await;
    assert_eq!(client.inspect("a").await?[0].waiters.len(), 0);

    proxy.clear_faults();
    proxy.disconnect();
    wait_for_waiters(&client, "a", 1).await;
    assert_eq!(command(&server, "LLEN redisson_lock_queue:{a}").int(), 1);
    guard.unlock().await?;
    Ok(with_timeout("the waiter", waiter).await??.unlock().await?)
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn fair_waiters_of_a_paused_client_are_evicted_together() -> Result {
    let server = Server::start();
    let client = connect(redisson_url(&server)).await;
    let guard = client.fair_lock("a").await?;
    let mut paused = start_worker(&server, "enqueue many").await;
    wait_for_waiters(&client, "a", 50).await;
    paused.signal("STOP");
    guard.unlock().await?;
    assert!(client.fair_lock("a").try_lock().await?.is_none());
    with_timeout("the lock", client.fair_lock("a").lock()).await?.unlock().await?;
    paused.signal("CONT");
    paused.wait_for("served").await;
    Ok(())
}

async fn reader_has_to_wait(client: &Client) -> bool {
    let has_waited = Arc::new(AtomicBool::new(false));
    let flag = has_waited.clone();
    let lock = client.rw_lock("a").read().on_wait(move |_| flag.store(true, SeqCst));
    let guard = lock.await.expect("acquire the read lock");
    guard.unlock().await.expect("release the read lock");
    has_waited.load(SeqCst)
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn readers_stop_yielding_to_a_paused_writer() -> Result {
    let server = Server::start();
    let holder = connect(redisson_url(&server)).await;
    let reader = connect(redisson_url(&server)).await;
    let _guard = holder.rw_lock("a").read().await?;
    let writer = start_worker(&server, "write lock").await;
    wait_for_waiters(&holder, "a", 1).await;
    eventually("the writer's heartbeat", || {
        !command(&server, "KEYS *lockwright-writer*").items().is_empty()
    })
    .await;
    assert!(reader_has_to_wait(&reader).await);
    writer.signal("STOP");
    with_timeout("a read without a wait", async {
        while reader_has_to_wait(&reader).await {}
    })
    .await;
    Ok(())
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn crashed_reader_expires_beside_a_live_one() -> Result {
    let server = Server::start();
    let client = connect(redisson_url(&server)).await;
    let owner = Owner::new();
    let _read = owner.scope(client.rw_lock("a").read()).await?;
    let mut crashed = start_worker(&server, "read").await;
    crashed.wait_for("acquired").await;
    crashed.kill();
    eventually("the reader's lease to expire", || {
        command(&server, "KEYS *:rwlock_timeout:1").items().len() == 1
    })
    .await;
    let _upgrade = owner.scope(client.rw_lock("a").write()).await?;
    let holders = &client.inspect("a").await?[0].holders;
    assert!(holders.iter().all(|holder| holder.owner.as_ref() == Some(&owner)));
    Ok(())
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn java_holder_id_is_not_an_owner() -> Result {
    const THREAD: &str = "8743c9c0-0795-4907-87fd-6c719a6b4586:1";
    let server = Server::start();
    let client = connect(redisson_url(&server)).await;
    command(&server, &format!("HSET plain {THREAD} 1"));
    command(&server, &format!("HSET read mode read {THREAD} 1"));
    command(&server, &format!("HSET write mode write {THREAD}:write 1"));
    for owner in [Owner::from(THREAD), Owner::from(format!("{THREAD}:write"))] {
        for lock in [
            client.lock("plain"),
            client.rw_lock("read").write(),
            client.rw_lock("write").read(),
        ] {
            assert!(owner.scope(async { lock.try_lock().await }).await?.is_none());
        }
    }
    Ok(())
}

/// A subscription counts as a waiter, so it must not outlive the wait.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs Redis"]
async fn slow_connection_leaves_no_subscription_behind() -> Result {
    let server = Server::start();
    let proxy = Proxy::to(server.port());
    let holder = connect(redisson_url(&server)).await;
    let client = connect(format!("redisson://127.0.0.1:{}", proxy.port())).await;
    let _guard = holder.lock("a").await?;
    let waiter = tokio::spawn(client.lock("a").lock());
    wait_for_waiters(&holder, "a", 1).await;

    let connections = proxy.connections();
    proxy.delay(1500 * MILLI);
    eventually("a second connection", || proxy.connections() > connections).await;
    waiter.abort();
    eventually("the subscription to end", || {
        command(&server, "PUBSUB CHANNELS redisson_lock*").items().is_empty()
    })
    .await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs Redis"]
async fn many_idle_writers_recheck_rarely_and_stay_ahead_of_readers() -> Result {
    let server = Server::start();
    let holder = Client::connect(redisson_url(&server)).lease(600 * SECOND).await?;
    let client = connect(redisson_url(&server)).await;
    let mut reads = Vec::new();
    for name in (0..700).map(|number| number.to_string()).chain(["a".into()]) {
        reads.push(holder.rw_lock(&name).read().await?);
        tokio::spawn(client.rw_lock(name).write().lock());
    }
    tokio::time::sleep(2 * SECOND).await;
    let before = server.script_calls();
    tokio::time::sleep(5 * SECOND).await;
    let calls = server.script_calls() - before;
    assert!(calls < 2 * 700, "{calls} calls");
    assert!(reader_has_to_wait(&connect(redisson_url(&server)).await).await);
    Ok(())
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn full_server_renews_keeps_and_passes_on_holds() -> Result {
    let server = Server::start();
    let client = connect(redisson_url(&server) + "?lease=6s").await;
    let other = connect(redisson_url(&server)).await;
    let fair = client.fair_lock("fair").await?;
    let plain = client.lock("plain").await?;
    let write = client.rw_lock("write").write().await?;
    let read = client.rw_lock("read").read().await?;
    let waiter = tokio::spawn(other.fair_lock("fair").lock());
    wait_for_waiters(&client, "fair", 1).await;
    // A rise in the remaining time shows a renewal.
    let mut keys = command(&server, "KEYS *rwlock_timeout:1").strings();
    keys.extend(["fair", "plain", "write", "read"].map(str::to_owned));
    assert_eq!(keys.len(), 5);
    let remaining = |key: &String| command(&server, &format!("PTTL {key}")).int();

    command(&server, "CONFIG SET maxmemory 1");
    let mut pending: Vec<_> = keys.iter().map(|key| (key, remaining(key))).collect();
    eventually("the renewals", || {
        pending.retain_mut(|(key, last)| {
            let before = std::mem::replace(last, remaining(key));
            assert!(*last > 0, "{key} has expired");
            *last <= before
        });
        pending.is_empty()
    })
    .await;
    plain.keep_for(SECOND).await?;
    for guard in [fair, write, read] {
        guard.unlock().await?;
    }
    Ok(with_timeout("the handoff", waiter).await??.unlock().await?)
}
