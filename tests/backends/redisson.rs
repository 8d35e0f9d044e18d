//! The Redisson-compatible backend: faults and interoperability with the Java library.

use client_support::clients::{wait_for_waiters, wait_until_no_locks};
use lockwright::Client;
use support::fence::Fence;
use support::progress::Progress;
use support::resp::Connection;
use support::service::Service;
use support::time::with_timeout;
use support::worker::Worker;
use tokio::time::sleep;

use crate::harness::{Fixture, LEASE};
use crate::scenarios::run_fault_scenarios;
use crate::{MILLI, Result};

#[test]
#[ignore = "long: run by scripts/nightly services"]
fn survives_faults_nightly() -> Result {
    run_fault_scenarios("redisson::survives_faults_nightly", Service::redisson)
}

/// Readers yield to a waiting writer, but must not yield to each other once it has given up.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs Redis"]
async fn readers_wait_only_for_writers() -> Result {
    let server = Service::redisson();
    // Unrelated keys in the same database must be ignored.
    Connection::to(server.port()).ok(&["SET", "hello", "world"]);
    let connect = async || Client::connect(server.url()).await;
    let (one, other, writer) = (connect().await?, connect().await?, connect().await?);
    let _read_guard = writer.rw_lock("a").read().await?;
    let write_attempt = tokio::spawn(writer.rw_lock("a").write().lock());
    wait_for_waiters(&writer, "a", 1).await;
    let read = async |client: &Client| {
        for _ in 0..30 {
            client.rw_lock("a").read().await?.unlock().await?;
        }
        anyhow::Ok(())
    };
    let later = async {
        wait_for_waiters(&writer, "a", 2).await;
        sleep(100 * MILLI).await; // stagger the readers so that one is always waiting
        read(&other).await
    };
    let give_up = async {
        wait_for_waiters(&writer, "a", 3).await;
        write_attempt.abort();
        Ok(())
    };
    with_timeout("the last read", async {
        tokio::try_join!(read(&one), later, give_up)
    })
    .await?;
    assert!(write_attempt.await.is_err_and(|error| error.is_cancelled()));
    Ok(())
}

/// Both use the same keys, so exclusion and handoff work in both directions.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs Redis and Java"]
async fn shares_locks_with_java() -> Result {
    let server = Service::redisson();
    let client = Client::connect(server.url()).lease(LEASE).await?;
    let fixture = Fixture {
        test: "redisson::survives_faults_nightly",
        server,
        fence: Fence::start(),
        client,
    };
    let (client, port) = (&fixture.client, fixture.server.port());
    let address = format!("redis://127.0.0.1:{port}");
    let mut java = Worker::java("Redisson", &[&address, &LEASE.as_millis().to_string()]);
    java.wait_for_jvm().await;
    async fn request(java: &mut Worker, command: &str) -> String {
        java.send(command);
        java.wait_for(&command[..3]).await // replies are tagged with the Java thread's name
    }
    let wait_for_java_waiter = async || {
        let mut redis = Connection::to(port);
        while redis.ok(&["PUBSUB", "CHANNELS", "redisson_*"]).items().is_empty() {
            sleep(MILLI).await;
        }
    };
    let lock = |kind, name| match kind {
        "lock" => client.lock(name),
        "fair" => client.fair_lock(name),
        "read" => client.rw_lock(name).read(),
        _ => client.rw_lock(name).write(),
    };

    // Each handoff would take at least a second if pub/sub messages were not compatible.
    let kinds = [
        ["lock"; 2],
        ["fair"; 2],
        ["write"; 2],
        ["write", "read"],
        ["read", "write"],
    ];
    let progress = Progress::default();
    let handoffs = async {
        for [theirs, ours] in kinds.iter().cycle().take(20) {
            for reply in [
                request(&mut java, &format!("one lock {theirs} a")).await,
                request(&mut java, &format!("one lock {theirs} a")).await,
            ] {
                assert_eq!(reply, "locked");
            }
            assert_eq!(
                request(&mut java, &format!("one unlock {theirs} a")).await,
                "unlocked"
            );
            assert!(
                lock(ours, "a").try_lock().await?.is_none(),
                "Java acquired twice and has released only once"
            );
            let next = tokio::spawn(lock(ours, "a").lock());
            wait_for_waiters(client, "a", 1).await;
            assert_eq!(
                request(&mut java, &format!("one unlock {theirs} a")).await,
                "unlocked"
            );
            let guard = next.await??;
            assert_eq!(
                request(&mut java, &format!("two try {theirs} a")).await,
                "false"
            );
            java.send(&format!("two lock {theirs} a"));
            wait_for_java_waiter().await;
            guard.unlock().await?;
            assert_eq!(java.wait_for("two").await, "locked");
            assert_eq!(
                request(&mut java, &format!("two unlock {theirs} a")).await,
                "unlocked"
            );
            progress.advance();
        }
        anyhow::Ok(())
    };
    progress.watch(handoffs).await?;

    // Both sides increment a counter with a non-atomic read and write.
    let mut redis = Connection::to(port);
    for kind in ["lock", "fair", "write"] {
        java.send(&format!("one count {kind} b"));
        for _ in 0..100 {
            let guard = lock(kind, "b").await?;
            let count = redis.ok(&["INCRBY", "count", "0"]).int() + 1;
            redis.ok(&["SET", "count", &count.to_string()]);
            guard.unlock().await?;
        }
        assert_eq!(java.wait_for("one").await, "counted");
    }
    assert_eq!(redis.ok(&["GET", "count"]).text(), "600");

    // When one side releases its read lock, the other side's remains held.
    assert_eq!(request(&mut java, "one lock read a").await, "locked");
    let guard = lock("read", "a").try_lock().await?.expect("readers should share the lock");
    assert_eq!(request(&mut java, "one unlock read a").await, "unlocked");
    assert_eq!(request(&mut java, "two try write a").await, "false");
    assert_eq!(request(&mut java, "one lock read a").await, "locked");
    guard.unlock().await?;
    assert!(lock("write", "a").try_lock().await?.is_none());
    assert_eq!(request(&mut java, "one unlock read a").await, "unlocked");

    let owner = lockwright::Owner::new();
    let both = [
        owner.scope(client.lock("a")).await?,
        owner.scope(client.lock("a")).await?,
    ];
    for guard in both {
        assert_eq!(request(&mut java, "one try lock a").await, "false");
        guard.unlock().await?;
    }

    // A Redisson reader ignores a plain lock of the same name. Its release scans all holders and
    // deletes the key, so the plain lock is lost.
    let guard = client.lock("a").await?;
    assert_eq!(request(&mut java, "one lock read a").await, "locked");
    assert_eq!(request(&mut java, "one unlock read a").await, "unlocked");
    assert!(guard.unlock().await.is_err());

    // Both sides renew their leases until they are killed.
    let guard = client.lock("b").await?;
    assert_eq!(request(&mut java, "one lock read c").await, "locked");
    sleep(LEASE * 4 / 3).await;
    assert_eq!(request(&mut java, "two try lock b").await, "false");
    assert!(client.rw_lock("c").write().try_lock().await?.is_none());
    guard.unlock().await?;
    let mut holder = fixture.worker("lock").await;
    holder.wait_for("acquired").await;
    java.send("one lock lock a");
    wait_for_java_waiter().await;
    holder.kill();
    assert_eq!(java.wait_for("one").await, "locked");
    let guard = client.fair_lock("d").await?;
    java.send("two lock fair d");
    wait_for_waiters(client, "d", 1).await;
    java.kill();
    fixture.acquire_after_lease_expiry().await?.unlock().await?;
    guard.unlock().await?;
    with_timeout(
        "the handoff past a crashed waiter",
        client.fair_lock("d").lock(),
    )
    .await?
    .unlock()
    .await?;
    wait_until_no_locks(client).await;
    Ok(())
}
