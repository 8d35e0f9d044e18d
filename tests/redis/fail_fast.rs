//! `fail_fast` with servers that die or hang. `tests/conformance/fail_fast.rs` has the rules.

use client_support::clients::wait_for_waiters;
use futures_util::FutureExt;
use futures_util::future::try_join_all;
use lockwright::{Client, Lock, LockError, LossReason};
use support::cluster::Cluster;
use support::proxy::Proxy;
use support::sentinel::Group;
use support::server::Server;
use support::time::{eventually, with_timeout, within};
use tokio::task::unconstrained;
use tokio::time::sleep;

use crate::harness::{MARGIN, command};
use crate::{MILLI, Result, SECOND};

/// Without `fail_fast`, this client waits out any outage, and its locks outlast the test.
async fn patient_client(url: String) -> Result<Client> {
    let hour = 3600 * SECOND;
    Ok(Client::connect(url).lease(hour).unavailable_after(hour).await?)
}

fn fails_at_once(lock: &Lock) -> bool {
    let first_poll = unconstrained(lock.lock()).now_or_never();
    matches!(first_poll, Some(Err(LockError::Unavailable(_))))
}

async fn assert_fails(lock: &Lock) {
    let result = with_timeout("the failure", lock.lock()).await;
    assert!(
        matches!(result, Err(LockError::Unavailable(_))),
        "{result:?}"
    );
    assert!(fails_at_once(lock));
}

async fn wait_for_recovery(lock: &Lock) {
    with_timeout("the recovery", async {
        while lock.lock().await.is_err() {
            sleep(5 * MILLI).await;
        }
    })
    .await;
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn refused_acquires_leave_nothing_to_send() -> Result {
    let log_all = [
        "--slowlog-log-slower-than",
        "0",
        "--slowlog-max-len",
        "100000",
    ];
    let mut server = Server::start_with(&log_all);
    let client = patient_client(server.url()).await?;
    let lock = |name: u32| client.lock(name.to_string()).fail_fast();
    server.kill();
    assert_fails(&lock(0)).await;
    assert!((1..1000).all(|name| fails_at_once(&lock(name))));

    server.restart();
    wait_for_recovery(&lock(1000)).await;
    client.close().await;
    let log = server.connection().ok(&["SLOWLOG", "GET", "100000"]);
    let words = Vec::from_iter(log.items().iter().flat_map(|entry| entry.items()[3].strings()));
    let was_sent = |name: &u32| words.contains(&format!("lockwright:{{{name}}}"));
    assert_eq!(Vec::from_iter((1..=1000).filter(was_sent)), [1000]);
    Ok(())
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn hung_server_is_noticed_and_gets_the_releases_later() -> Result {
    let (server, started) = (Server::start(), std::time::Instant::now());
    let client = patient_client(server.url()).await?;
    // Each of the two timeouts allows for twice the handshake's round trip.
    let allowance = 4 * started.elapsed().min(SECOND);
    let (lock, in_flight) = (client.lock("a").fail_fast(), client.lock("b").fail_fast());
    let guard = lock.lock().await?;
    server.signal("STOP");
    let both = async { tokio::join!(guard.unlock(), assert_fails(&in_flight)) };
    within(3 * SECOND + MARGIN + allowance, both).await.0?;

    server.signal("CONT");
    let other = Client::connect(server.url()).await?;
    drop(with_timeout("the releases", other.lock_all(["a", "b"]).lock()).await?);
    wait_for_recovery(&lock).await;
    Ok(())
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn loss_is_reported_after_a_reconnect_and_by_a_release() -> Result {
    let server = Server::start();
    let lock = patient_client(server.url()).await?.lock("a").fail_fast();
    let is_forgotten = |result| matches!(result, Err::<(), _>(LockError::Interrupted { reason, .. }) if reason == LossReason::Forgotten);
    let deleted = lock.call(async |_| {
        command(&server, "DEL lockwright:{a}");
        Ok(())
    });
    assert!(is_forgotten(deleted.await));
    let reconnected = lock.call(async |_| {
        command(&server, "DEL lockwright:{a}");
        command(&server, "CLIENT KILL TYPE pubsub");
        std::future::pending().await
    });
    assert!(is_forgotten(with_timeout("the loss", reconnected).await));
    Ok(())
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn refusal_that_follows_an_outage_at_start_is_reported() -> Result {
    let server = Server::start_with(&["--requirepass", "sesame"]);
    let proxy = Proxy::to(server.port());
    proxy.refuse(true);
    let client = Client::connect(proxy.url()).unavailable_after(SECOND).lazy()?;
    let attempt = || futures_util::FutureExt::now_or_never(client.lock("a").fail_fast().lock());
    let is_unavailable = || matches!(attempt(), Some(Err(LockError::Unavailable(_))));
    eventually("the outage", is_unavailable).await;
    proxy.refuse(false);
    let is_refused = || matches!(attempt(), Some(Err(LockError::Refused(_))));
    eventually("the refusal", is_refused).await;
    Ok(())
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn lazy_client_waits_for_its_first_connection_only() -> Result {
    let mut server = Server::start();
    let proxy = Proxy::to(server.port());
    proxy.refuse(true);
    let client = Client::connect(proxy.url()).unavailable_after(3600 * SECOND).lazy()?;
    let lock = client.lock("a").fail_fast();
    let first = tokio::spawn(lock.lock());
    eventually("several attempts", || proxy.connections() >= 3).await;
    proxy.refuse(false);
    with_timeout("the lock", first).await??.unlock().await?;
    server.kill();
    assert_fails(&lock).await;
    Ok(())
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn primary_behind_sentinels_fails_fast() -> Result {
    let mut group = Group::start(0).await;
    let lock = patient_client(group.url()).await?.lock("a").fail_fast();
    group.servers[0].kill();
    assert_fails(&lock).await;
    group.servers[0].restart();
    wait_for_recovery(&lock).await;
    Ok(())
}

/// `b` hashes to the first of three shards, `c` to the second and `a` to the third.
#[tokio::test]
#[ignore = "needs Redis"]
async fn other_shards_are_unaffected() -> Result {
    let mut cluster = Cluster::start(3, 0).await;
    let client = patient_client(cluster.url()).await?;
    client.lock_all(["a", "b", "c"]).is_locked().await?; // waits for every shard
    let lock = |name| client.lock(name).fail_fast();
    let (both, held) = (
        client.lock_all(["{a}2", "{b}2"]).fail_fast().await?,
        lock("c").await?,
    );
    let waiter = tokio::spawn(lock("c").fair().lock());
    wait_for_waiters(&client, "c", 1).await;

    cluster.nodes[2].kill();
    assert_fails(&lock("a")).await;
    assert!(fails_at_once(&client.lock_all(["a", "b"]).fail_fast()));
    for _ in 0..20 {
        let any = client.lock_any(["a", "b"]).fail_fast();
        let guard = with_timeout("the reachable name", any.lock()).await?;
        assert_eq!(guard.name(), "b");
        guard.unlock().await?;
    }
    held.unlock().await?;
    let _held = with_timeout("the handoff", waiter).await??;
    // Only the reply to its release reveals that a name on a live shard was lost.
    cluster.ok(0, "DEL lockwright:{%7Bb%7D2}");
    assert!(with_timeout("unlock", both.unlock()).await.is_err());

    let any = tokio::spawn(client.lock_any(["a", "c"]).fair().fail_fast().lock());
    cluster.nodes[2].restart();
    assert_eq!(with_timeout("the shard's return", any).await??.name(), "a");
    Ok(())
}

/// No request fails here, which would otherwise refresh the slot map.
#[tokio::test]
#[ignore = "needs Redis"]
async fn failed_acquires_find_the_new_primary_of_a_shard() -> Result {
    let mut cluster = Cluster::start(2, 1).await;
    cluster.replicate(1, 2).await;
    let client = patient_client(cluster.url()).await?;
    client.lock_all(["a", "b", "c"]).is_locked().await?; // waits for every shard
    let lock = client.lock("a").fail_fast();
    lock.lock().await?.unlock().await?;
    cluster.nodes[1].kill();
    // An acquire before the client has noticed would leave a release to retry.
    sleep(SECOND).await;
    assert_fails(&lock).await;
    cluster.ok(2, "CLUSTER FAILOVER TAKEOVER");
    // Well before the periodic refresh, after 15 s.
    within(8 * SECOND, wait_for_recovery(&lock)).await;
    Ok(())
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn shard_that_is_still_connecting_is_no_outage() -> Result {
    let mut cluster = Cluster::start(3, 0).await;
    let url = format!("redis-cluster://127.0.0.1:{}", cluster.nodes[0].port());
    cluster.nodes[2].signal("STOP");
    let client = patient_client(url.clone()).await?;
    let mut acquires = Box::pin(try_join_all(
        ["a", "b"].map(|it| client.lock(it).fail_fast().lock()),
    ));
    assert!((&mut acquires).now_or_never().is_none());
    drop(acquires);

    // A shard that never answers is an outage all the same.
    cluster.nodes[2].kill();
    assert_fails(&patient_client(url).await?.lock("a").fail_fast()).await;
    Ok(())
}
