//! Redisson's format on Redis Cluster. `redisson_java` has the tests against Java.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use client_support::clients::{wait_for_waiters, wait_until_no_locks};
use futures_util::future::try_join_all;
use lockwright::{Client, LockError, Owner};
use support::cluster::Cluster;
use support::progress::Progress;
use support::time::{eventually, with_timeout, with_timeout_after};
use tokio::time::sleep;

use crate::{MILLI, Result};

/// In a new cluster of three, the first node stores every name with this hash tag.
pub const TAG: &str = "{b}";

/// Returns the channels of Redisson locks that have a subscriber on `node`. `subcommand` is
/// `CHANNELS` or `SHARDCHANNELS`.
pub fn channels(cluster: &Cluster, node: usize, subcommand: &str) -> Vec<String> {
    let listing = cluster.ok(node, &format!("PUBSUB {subcommand} redisson_*"));
    listing.strings()
}

/// Returns whether `node` has `count` channels of each type that the server supports.
fn has_channels(cluster: &Cluster, node: usize, count: usize) -> bool {
    channels(cluster, node, "CHANNELS").len() == count
        && (!cluster.has_shard_channels()
            || channels(cluster, node, "SHARDCHANNELS").len() == count)
}

/// Waits until `count` waiters have subscribed on a node to which they have no second connection yet.
///
/// If that connection takes over a second to open, each waiter subscribes to its shard channel at its
/// next request. The oldest, whom Java would wake, sends that soon, and the others within 30 s.
async fn wait_for_subscriptions(cluster: &Cluster, node: usize, count: usize) {
    let ordinary = || channels(cluster, node, "CHANNELS").len() == count;
    eventually("the subscriptions", ordinary).await;
    eventually("the first shard subscription", || {
        !cluster.has_shard_channels() || !channels(cluster, node, "SHARDCHANNELS").is_empty()
    })
    .await;
    with_timeout_after(
        "the other shard subscriptions",
        Duration::from_secs(30),
        async {
            while !has_channels(cluster, node, count) {
                sleep(5 * MILLI).await;
            }
        },
    )
    .await;
}

async fn connect(cluster: &Cluster) -> Result<Client> {
    let url = cluster.redisson_url() + "?unavailable_after=60s";
    Ok(Client::connect(url).await?)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs Redis"]
async fn lock_all_spans_slots_and_nodes() -> Result {
    let cluster = Cluster::start(3, 0).await;
    let (one, other) = (connect(&cluster).await?, connect(&cluster).await?);
    let names: Vec<_> = (0..30).map(|number| number.to_string()).collect();
    let guard = one.lock_all(&names).await?;
    assert!((0..3).all(|node| cluster.ok(node, "DBSIZE").int() > 0));
    let listed = other.inspect("*").await?.into_iter().map(|lock| lock.name);
    assert_eq!(BTreeSet::from_iter(listed), names.iter().cloned().collect());
    for name in &names {
        assert!(other.lock(name).try_lock().await?.is_none());
    }
    let next = tokio::spawn(other.lock_all(names.iter().rev()).lock());
    guard.unlock().await?;
    with_timeout("the locks", next).await??.unlock().await?;
    wait_until_no_locks(&one).await;
    Ok(())
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn name_with_a_stray_brace_is_refused() -> Result {
    let cluster = Cluster::start(1, 0).await;
    let client = connect(&cluster).await?;
    for name in ["a{b", "a}b", "a{}b", "{}{a}"] {
        let outcome = client.lock(name).await;
        assert!(
            matches!(&outcome, Err(LockError::Refused(text)) if text.contains("hash tag")),
            "{outcome:?}"
        );
        assert!(!client.lock(name).is_locked().await?);
    }
    with_timeout("the client to close", client.close()).await;
    Ok(())
}

/// Only a client's oldest waiter rechecks, but the new primary has to count all of them.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs Redis"]
async fn subscriptions_follow_a_slot_and_end_with_the_wait() -> Result {
    const WAITERS: usize = 20;
    let cluster = Cluster::start(3, 0).await;
    let (holder, client) = (connect(&cluster).await?, connect(&cluster).await?);
    let guard = holder.fair_lock(TAG).await?;
    let mut waiters = Vec::new();
    for count in 1..=WAITERS {
        waiters.push(tokio::spawn(client.fair_lock(TAG).lock()));
        wait_for_waiters(&holder, TAG, count).await;
    }
    wait_for_subscriptions(&cluster, 0, WAITERS).await;

    cluster.move_slot(cluster.slot_of(TAG), 0, 1);
    wait_for_subscriptions(&cluster, 1, WAITERS).await;
    eventually("the old subscriptions to end", || {
        has_channels(&cluster, 0, 0)
    })
    .await;
    cluster.ok(1, "CLIENT KILL TYPE pubsub");
    wait_for_subscriptions(&cluster, 1, WAITERS).await;
    for connection in cluster.nodes[1].clients() {
        if connection.get("ssub").is_some_and(|count| count != "0") {
            cluster.ok(1, &format!("CLIENT KILL ID {}", connection["id"]));
        }
    }
    eventually("new shard subscriptions", || {
        has_channels(&cluster, 1, WAITERS)
    })
    .await;

    guard.unlock().await?;
    for waiter in waiters {
        let guard = with_timeout("the next in line", waiter).await??;
        guard.unlock().await?;
    }
    eventually("the subscriptions to end", || has_channels(&cluster, 1, 0)).await;
    Ok(())
}

/// A slot that moves makes the server send frames that no command has asked for.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs Redis"]
async fn contended_locks_stay_exclusive_while_their_slot_moves() -> Result {
    let cluster = Arc::new(Cluster::start(3, 0).await);
    let clients = try_join_all((0..3).map(|_| connect(&cluster))).await?;
    let (progress, sections) = (Progress::default(), [(); 2].map(tokio::sync::Mutex::new));
    let contend = async |client: &Client, index: usize| -> Result {
        let name = format!("{TAG}{index}");
        let lock = [client.lock(&name), client.fair_lock(&name)][index].clone();
        for _ in 0..10 {
            let guard = lock.lock().await?;
            let section = sections[index].try_lock().expect("one holder");
            sleep(MILLI).await;
            drop(section);
            guard.unlock().await?;
            progress.advance();
        }
        Ok(())
    };
    for from in [0, 1, 2] {
        let tasks = clients.iter().flat_map(|it| [contend(it, 0), contend(it, 1)]);
        let migrate = async {
            let cluster = cluster.clone();
            let migrate = move || cluster.move_slot(cluster.slot_of(TAG), from, (from + 1) % 3);
            Ok(tokio::task::spawn_blocking(migrate).await?)
        };
        let round = async { tokio::try_join!(try_join_all(tasks), migrate) };
        progress.watch(round).await?;
    }
    wait_until_no_locks(&clients[0]).await;
    Ok(())
}

/// A reader has two keys, which migrate separately.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs Redis"]
async fn holders_renew_while_their_keys_are_on_two_nodes() -> Result {
    let cluster = Cluster::start(3, 0).await;
    let connect =
        async || Client::connect(cluster.redisson_url() + "?lease=9s&unavailable_after=60s").await;
    let (one, other) = (connect().await?, connect().await?);
    let name = |suffix| format!("{TAG}{suffix}");
    let guards = [
        one.lock(name("moved")).await?,
        one.fair_lock(name("stays")).await?,
        one.rw_lock(name("hash-moved")).read().await?,
        Owner::new().scope(other.rw_lock(name("hash-moved")).read()).await?,
        one.rw_lock(name("lease-moved")).read().await?,
    ];

    let slot = cluster.slot_of(TAG);
    let keys = cluster.ok(0, &format!("CLUSTER GETKEYSINSLOT {slot} 100"));
    let keys = keys.strings();
    assert_eq!(keys.len(), 7, "{keys:?}");
    let is_moved = |key: &String| {
        [name("moved"), name("hash-moved")].contains(key) || key.contains("lease-moved:")
    };
    cluster.open_slot(slot, 0, 1);
    let port = cluster.nodes[1].port().to_string();
    for key in keys.iter().filter(|key| is_moved(key)) {
        let migrate = ["MIGRATE", "127.0.0.1", &port, key, "0", "20000"];
        cluster.nodes[0].connection().ok(&migrate);
    }

    // On the target, the readers of `hash-moved` look expired, and `lease-moved` has no hash.
    let writers = ["hash-moved", "lease-moved"]
        .map(|suffix| tokio::spawn(other.rw_lock(name(suffix)).write().lock()));

    let ttl = |key: &String| {
        let mut node = cluster.nodes[usize::from(is_moved(key))].connection();
        node.ok(&["ASKING"]);
        node.ok(&["PTTL", key]).int()
    };
    let mut unrenewed: Vec<_> = keys.iter().map(|key| (key, ttl(key))).collect();
    eventually("a renewal of every key", || {
        unrenewed.retain_mut(|(key, last)| std::mem::replace(last, ttl(key)) >= *last);
        unrenewed.is_empty()
    })
    .await;
    assert_eq!(
        other.inspect(&name("hash-moved")).await?[0].holders.len(),
        2
    );

    cluster.move_slot(slot, 0, 1);
    assert!(writers.iter().all(|writer| !writer.is_finished()));
    for guard in guards {
        guard.unlock().await?;
    }
    for writer in writers {
        with_timeout("a writer", writer).await??.unlock().await?;
    }
    wait_until_no_locks(&one).await;
    Ok(())
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn crashed_fair_waiters_of_both_languages_are_skipped() -> Result {
    const JAVA: &str = "8743c9c0-0795-4907-87fd-6c719a6b4586";
    let cluster = Cluster::start(3, 0).await;
    let client = connect(&cluster).await?;
    let ids = [
        &format!("{JAVA}:1"),
        "web-0123456789abcdef:1",
        &format!("{JAVA}:2"),
    ];
    for id in ids {
        cluster.ok(0, &format!("RPUSH redisson_lock_queue:{TAG} {id}"));
        cluster.ok(0, &format!("ZADD redisson_lock_timeout:{TAG} 9e12 {id}"));
    }
    // Java may be subscribed on another node, so it first gets a chance to take the lock.
    assert!(client.fair_lock(TAG).try_lock().await?.is_none());
    let head = cluster.ok(0, &format!("LINDEX redisson_lock_queue:{TAG} 0"));
    assert_eq!(head.text(), ids[0]);
    let guard = with_timeout("the lock", client.fair_lock(TAG).lock()).await?;
    Ok(guard.unlock().await?)
}
