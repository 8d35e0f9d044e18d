//! ZooKeeper: faults, session lifetime and interoperability with Apache Curator.

mod limits;
mod safety;
mod security;
mod server;
mod sessions;
mod traffic;

use client_support::clients::{wait_for_waiters, wait_until_no_locks};
use lockwright::Client;
use support::fence::{Fence, Writer};
use support::service::Service;
use support::time::with_timeout;
use support::worker::{self, Worker};
use tokio::runtime::Runtime;
use tokio::time::{Instant, sleep};

use crate::harness::{LEASE, run_worker};
use crate::scenarios::{
    assert_hold_outlives_acquiring_runtime, assert_locks_survive,
    assert_unclaimed_grant_is_released, run_fault_scenarios,
};
use crate::{MILLI, Result};

#[test]
#[ignore = "long: run by scripts/nightly services"]
fn survives_faults_nightly() -> Result {
    run_fault_scenarios("zookeeper::survives_faults_nightly", Service::zookeeper)
}

/// Checks exclusion and handoff in both directions against a real Curator client.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs ZooKeeper"]
async fn shares_locks_with_curator() -> Result {
    if let Some(config) = worker::config() {
        return run_worker(&config).await;
    }
    let (server, resource) = (Service::zookeeper(), Fence::start());
    let (url, port) = (
        format!("{}/jobs", server.url()),
        resource.port().to_string(),
    );
    let client = Client::connect(&url).lease(LEASE).await?;
    let address = format!("127.0.0.1:{}", server.port());
    let mut java = Worker::java(
        "Curator",
        &[&address, &LEASE.as_millis().to_string(), &port],
    );
    java.wait_for_jvm().await;

    let (lock, read, write) = (
        client.lock("a"),
        client.rw_lock("a").read(),
        client.rw_lock("a").write(),
    );
    for (theirs, ours, other) in [
        ("mutex", &lock, &write),
        ("write", &write, &lock),
        ("write", &read, &lock),
        ("read", &write, &lock),
    ] {
        java.send(&format!("{theirs} /jobs/a"));
        java.wait_for("locked").await;
        assert!(
            ours.try_lock().await?.is_none(),
            "{theirs} should exclude {ours:?}"
        );
        assert!(other.try_lock().await?.is_none());
        let next = tokio::spawn(ours.lock());
        wait_for_waiters(&client, "a", 1).await;
        java.send("unlock");
        let guard = with_timeout("the handoff from Curator", next).await??;
        java.send(&format!("{theirs} /jobs/a"));
        wait_for_waiters(&client, "a", 1).await;
        guard.unlock().await?;
        java.wait_for("locked").await;
        java.send("unlock");
        java.wait_for("unlocked").await;
    }
    java.send("read /jobs/a");
    java.wait_for("locked").await;
    read.try_lock().await?.expect("readers should share the lock").unlock().await?;
    java.send("unlock");

    for (theirs, ours) in [
        ("mutex", client.lock("hot")),
        ("write", client.rw_lock("hot").write()),
    ] {
        java.send(&format!("{theirs} /jobs/hot 100"));
        let mut writer = Writer::to(resource.port());
        for _ in 0..100 {
            let guard = with_timeout("the handoff from Curator", ours.lock()).await?;
            let token = guard.token().try_into()?;
            assert!(
                writer.write("hot", token) && writer.write("hot", token),
                "mutual exclusion violated"
            );
            guard.unlock().await?;
        }
        java.wait_for("done").await;
    }
    let cell = resource.cell("hot");
    assert_eq!((cell.accepted, cell.refused), (800, 0));

    let test = "zookeeper::shares_locks_with_curator";
    let mut holder = Worker::start(test, &format!("{url} {port}"));
    holder.send("lock");
    holder.wait_for("acquired").await;
    java.send("mutex /jobs/a");
    wait_for_waiters(&client, "a", 1).await;
    holder.kill();
    java.wait_for("locked").await;
    java.kill();
    with_timeout("the lock of a killed holder", client.lock("a").lock())
        .await?
        .unlock()
        .await?;
    wait_until_no_locks(&client).await;
    Ok(())
}

/// Fails a follower (member 0), then the leader (member 2), then its successor (member 1).
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long: run by scripts/nightly services"]
async fn survives_one_member_failing_nightly() -> Result {
    let mut members = tokio::task::spawn_blocking(Service::zookeeper_cluster).await?;
    let url = Service::url_of(&members);
    assert_locks_survive(&url, || members[0].kill()).await?;
    members[0].restart();
    assert_locks_survive(&url, || members[2].signal("STOP")).await?;
    members[2].restart();
    assert_locks_survive(&url, || members[1].kill()).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs ZooKeeper"]
async fn unclaimed_grant_is_released() -> Result {
    assert_unclaimed_grant_is_released(Service::zookeeper()).await
}

/// One of these futures starts opening the replacement session.
#[tokio::test]
#[ignore = "long: run by scripts/nightly services"]
async fn unpolled_future_does_not_block_a_new_session_nightly() -> Result {
    let server = Service::zookeeper();
    let client = Client::connect(server.url()).lease(4000 * MILLI).await?;
    server.signal("STOP");
    std::thread::sleep(10_000 * MILLI); // longer than the session timeout
    server.signal("CONT");
    let (started, mut unpolled) = (Instant::now(), Vec::new());
    while started.elapsed() < LEASE {
        let mut inspect = Box::pin(client.inspect("*"));
        assert!(futures_util::FutureExt::now_or_never(&mut inspect).is_none());
        unpolled.push(inspect);
        sleep(MILLI).await;
    }
    with_timeout("the lock", client.lock("free").lock()).await?.unlock().await?;
    Ok(())
}

#[test]
#[ignore = "needs ZooKeeper"]
fn hold_outlives_the_acquiring_runtime() -> Result {
    assert_hold_outlives_acquiring_runtime(&Service::zookeeper())
}

/// The first request after a session expires opens the next one, possibly from another runtime.
#[test]
#[ignore = "long: run by scripts/nightly services"]
fn session_outlives_the_runtime_that_opened_it_nightly() -> Result {
    let (server, runtime) = (Service::zookeeper(), Runtime::new()?);
    let short_lived = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(1)
        .enable_all()
        .build()?;
    let client =
        runtime.block_on(Client::connect(server.url()).lease(4000 * MILLI).into_future())?;
    server.signal("STOP");
    std::thread::sleep(10_000 * MILLI); // longer than the session timeout
    let (reply_sender, replies) = std::sync::mpsc::channel();
    for name in ["a", "b", "c", "d"] {
        let (lock, reply_sender) = (client.lock(name), reply_sender.clone());
        short_lived.spawn(async move {
            loop {
                if lock.try_lock().await.is_ok() {
                    let _ = reply_sender.send(());
                }
            }
        });
    }
    server.signal("CONT");
    replies.recv_timeout(60_000 * MILLI)?; // the new session is open
    drop(short_lived);
    runtime.block_on(async { Ok(client.lock("e").await?.unlock().await?) })
}

/// A re-entry creates no node, so Curator's readers would not wait for a write within a plain lock.
#[tokio::test]
#[ignore = "needs ZooKeeper"]
async fn nesting_another_kind_of_lock_is_refused() -> Result {
    let server = Service::zookeeper();
    let client = Client::connect(server.url()).await?;
    let (plain, fair, pool) = (
        client.lock("a"),
        client.fair_lock("a"),
        client.semaphore("a", 2),
    );
    let (read, write) = (client.rw_lock("a").read(), client.rw_lock("a").write());
    for (outer, inner) in [
        (&plain, &write),
        (&fair, &read),
        (&write, &plain),
        (&read, &plain),
        (&plain, &pool),
        (&pool, &write),
    ] {
        let nested = async || {
            assert!(!inner.is_held_by_caller());
            let both = lockwright::Lock::all([inner.clone(), client.lock("b")]);
            for lock in [inner, &both] {
                let result = with_timeout("the refusal", lock.lock()).await;
                crate::ephemeral::security::assert_refused(result, "another kind of lock");
            }
            anyhow::Ok(())
        };
        outer.call(|_| nested()).await?;
        // An owner has no effect on a semaphore.
        if [outer, inner].into_iter().any(|it| std::ptr::eq(it, &pool)) {
            continue;
        }
        let as_owner = async {
            let guard = outer.lock().await?;
            nested().await?;
            anyhow::Ok(guard.unlock().await?)
        };
        lockwright::Owner::new().scope(as_owner).await?;
    }
    for (outer, inner) in [(&plain, &fair), (&write, &read)] {
        outer.call(|_| inner.call(async |_| anyhow::Ok(()))).await?;
    }
    wait_until_no_locks(&client).await;
    Ok(())
}
