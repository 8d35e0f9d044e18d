//! Redis Cluster: configuration, slot migration and node failure.

use std::sync::atomic::{AtomicI64, AtomicU64, Ordering::SeqCst};
use std::sync::{Arc, Mutex};

use client_support::clients::wait_for_waiters;
use futures_util::future::{join_all, try_join_all};
use lockwright::{Client, ConnectError, Lock, Owner};
use support::cluster::Cluster;
use support::resp::Reply;
use support::server::{Server, free_port};
use support::time::{eventually, with_timeout};
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep, timeout};

use crate::{MILLI, Result, SECOND};

/// A lock name that hashes to a chosen node of a fresh three-node cluster.
pub struct SlotName {
    pub text: String,
    pub slot: usize,
}

impl SlotName {
    pub fn new(cluster: &Cluster, node: usize, prefix: &str) -> Self {
        let names = (0..).map(|number| format!("{prefix}-{number}"));
        let slot = |text: &str| cluster.ok(0, &format!("CLUSTER KEYSLOT {text}")).int() as usize;
        let mut names = names.map(|text| Self {
            slot: slot(&text),
            text,
        });
        names
            .find(|name| name.slot * 3 / 16384 == node)
            .expect("some name hashes to the node")
    }
}

/// A lock that all clients contend for continuously.
struct Workload {
    name: SlotName,
    stats: Arc<Stats>,
    tasks: Vec<JoinHandle<Result>>,
}

#[derive(Default)]
struct Stats {
    acquisitions: AtomicU64,
    highest_token: AtomicI64,
    active: AtomicU64,
    /// Critical sections that lost the lock or overlapped with another.
    violations: Mutex<Vec<String>>,
}

impl Workload {
    fn new(cluster: &Cluster, node: usize, clients: &[Client]) -> Self {
        let (name, stats) = (
            SlotName::new(cluster, node, "busy"),
            Arc::<Stats>::default(),
        );
        let tasks = clients
            .iter()
            .map(|client| tokio::spawn(contend(client.lock(&name.text), stats.clone())));
        Self {
            tasks: tasks.collect(),
            stats,
            name,
        }
    }

    async fn assert_progress(&self) {
        let before = self.stats.acquisitions.load(SeqCst);
        eventually(&self.name.text, || {
            self.stats.acquisitions.load(SeqCst) > before + 20
        })
        .await;
        assert!(
            self.tasks.iter().all(|task| !task.is_finished()),
            "a client failed"
        );
    }
}

async fn contend(lock: Lock, stats: Arc<Stats>) -> Result {
    loop {
        let started = Instant::now();
        let guard = lock.lock().await?;
        let (token, waited) = (guard.token(), started.elapsed());
        let highest = stats.highest_token.fetch_max(token, SeqCst);
        if highest >= token {
            with_timeout("the loss notification", guard.lost()).await;
        }
        let is_exclusive = stats.active.fetch_add(1, SeqCst) == 0;
        sleep(MILLI).await;
        stats.active.fetch_sub(1, SeqCst);
        let loss = guard.loss_reason();
        let unlocked = guard.unlock().await;
        if unlocked.is_err() || !is_exclusive {
            stats.violations.lock().unwrap().push(format!(
                "token {token} after {highest}, exclusive: {is_exclusive}, loss: {loss:?}, \
                 unlock: {unlocked:?}, waited {waited:?} of {:?}",
                started.elapsed()
            ));
        }
        stats.acquisitions.fetch_add(1, SeqCst);
    }
}

async fn acquire_and_release(lock: Lock) -> Result {
    Ok(lock.lock().await?.unlock().await?)
}

/// Returns the number of pub/sub connections to `node`.
fn subscriber_count(node: &Server) -> usize {
    node.clients().iter().filter(|client| client["sub"] != "0").count()
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn standalone_server_and_invalid_urls_are_refused() {
    let server = Server::start();
    let refusal = Client::connect(format!("redis-cluster://127.0.0.1:{}", server.port())).await;
    assert!(matches!(refusal, Err(ConnectError::Refused(message)) if message.contains("redis://")));
    for address in [
        "",
        "/0",
        "127.0.0.1/1",
        "127.0.0.1,",
        "127.0.0.1:x,127.0.0.1",
    ] {
        let refusal = Client::connect(format!("redis-cluster://{address}")).await;
        assert!(
            matches!(refusal, Err(ConnectError::Invalid(_))),
            "{address}"
        );
    }
}

#[cfg(feature = "tls")]
#[tokio::test]
#[ignore = "needs Redis"]
async fn connects_over_tls() -> Result {
    use support::server::ReservedPort;
    use support::tls::{CertificateAuthority, server_arguments};

    let authority = CertificateAuthority::new();
    let port = ReservedPort::for_cluster_node().number;
    let mut arguments = server_arguments(&authority, port, "server");
    arguments.extend(["--cluster-enabled", "yes", "--tls-cluster", "yes"].map(str::to_owned));
    let node = Server::start_with(&arguments.iter().map(String::as_str).collect::<Vec<_>>());
    let slots: Vec<_> = (0..16384).map(|slot| slot.to_string()).collect();
    crate::harness::command(&node, &format!("CLUSTER ADDSLOTS {}", slots.join(" ")));
    let path = |name: &str| authority.path(name).display().to_string();
    let files = format!(
        "ca={}&cert={}&key={}",
        path("ca.pem"),
        path("client.pem"),
        path("client.key")
    );
    let client = Client::connect(format!("rediss-cluster://127.0.0.1:{port}?{files}")).await?;
    Ok(client.lock("a").await?.unlock().await?)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs Redis"]
async fn locks_survive_resharding_and_failover() -> Result {
    let mut cluster = Cluster::start(3, 2).await;
    let (replica, new) = (3, 4);
    cluster.replicate(1, replica).await;

    // Any node can be the seed, and every type of announced endpoint must work.
    let port = cluster.nodes[2].port();
    let hosts = [
        "127.0.0.1",
        "localhost",
        &format!("127.0.0.1:{},127.0.0.1", free_port()),
    ];
    let mut clients = Vec::new();
    // Redis 6 always announces IP addresses.
    let has_endpoint_types =
        !cluster.ok(0, "CONFIG GET cluster-announce-hostname").items().is_empty();
    if has_endpoint_types {
        cluster.set("cluster-announce-hostname localhost");
    }
    for (kind, host) in ["ip", "hostname", "unknown-endpoint"].into_iter().zip(hosts) {
        if has_endpoint_types {
            cluster.set(&format!("cluster-preferred-endpoint-type {kind}"));
        }
        let url = format!("redis-cluster://{host}:{port}?unavailable_after=20s");
        let client = Client::connect(url).await?;
        client.lock_all((0..10).map(|name| name.to_string())).await?.unlock().await?;
        clients.push(client);
    }

    // Redis and Valkey word this differently.
    let Reply::Error(select_error) = cluster.nodes[0].connection().call(&["SELECT", "1"]) else {
        panic!("a cluster node should refuse SELECT")
    };
    let select_error = select_error.replace("ERR ", "");
    for (url, expected) in [
        (cluster.nodes[2].url(), "redis-cluster://"),
        (cluster.url() + "?db=1", select_error.as_str()),
    ] {
        let refusal = Client::connect(url).await;
        assert!(
            matches!(&refusal, Err(ConnectError::Refused(message)) if message.contains(expected)),
            "{refusal:?}"
        );
    }

    let busy: Vec<_> = (0..3).map(|node| Workload::new(&cluster, node, &clients)).collect();
    let assert_all_progress = async || join_all(busy.iter().map(Workload::assert_progress)).await;
    assert_all_progress().await;

    // Migrate slots to a new node and back. Holds and queue positions must survive.
    let held = SlotName::new(&cluster, 2, "held");
    let guard = clients[0].lock(&held.text).await?;
    let waiters: Vec<_> = clients
        .iter()
        .map(|client| tokio::spawn(acquire_and_release(client.fair_lock(&held.text))))
        .collect();
    wait_for_waiters(&clients[0], &held.text, 3).await;
    let moving = SlotName::new(&cluster, 0, "moving");
    let moved = clients[0].lock(&moving.text).await?;
    cluster.open_slot(moving.slot, 0, new);
    for pattern in ["mov*", &moving.text] {
        assert_eq!(clients[1].inspect(pattern).await?[0].holders.len(), 1);
    }
    let names = [
        (&busy[0].name, 0),
        (&busy[2].name, 2),
        (&held, 2),
        (&moving, 0),
    ];
    names.iter().for_each(|(name, node)| cluster.move_slot(name.slot, *node, new));
    assert_all_progress().await;
    eventually("connections", || {
        subscriber_count(&cluster.nodes[new]) == clients.len()
    })
    .await;
    names.iter().for_each(|(name, node)| cluster.move_slot(name.slot, new, *node));
    assert_all_progress().await;
    moved.unlock().await?;
    let drain = async {
        // Clients discover a slot's new owner when they use it.
        while subscriber_count(&cluster.nodes[new]) > 0 {
            try_join_all(
                clients.iter().map(|client| acquire_and_release(client.lock(&moving.text))),
            )
            .await?;
        }
        anyhow::Ok(())
    };
    with_timeout("connections to the empty node to close", drain).await?;
    for Workload { name, stats, .. } in &busy {
        let violations = stats.violations.lock().unwrap();
        assert!(violations.is_empty(), "{}: {violations:#?}", name.text);
    }
    assert_eq!(clients[0].inspect(&held.text).await?[0].waiters.len(), 3);
    guard.unlock().await?;
    for waiter in waiters {
        with_timeout("the lock", waiter).await??;
    }

    // Fail a primary. The other nodes keep serving, and its replica takes over.
    cluster.set("cluster-node-timeout 2000");
    let held = SlotName::new(&cluster, 1, "held");
    let guard = clients[0].lock(&held.text).await?;
    let next = tokio::spawn(acquire_and_release(clients[1].lock(&held.text)));
    let mut admin = cluster.nodes[1].connection();
    admin.ok(&["SET", &format!("{{{}}}", held.text), "written last"]);
    admin.ok(&["WAIT", "1", "0"]);
    cluster.nodes[1].signal("STOP");
    for _ in 0..10 {
        tokio::join!(busy[0].assert_progress(), busy[2].assert_progress());
    }
    cluster.nodes[1].kill();
    assert_all_progress().await;
    assert!(!next.is_finished());
    guard.unlock().await?;
    with_timeout("the lock", next).await??;

    busy.iter().flat_map(|lock| &lock.tasks).for_each(JoinHandle::abort);
    drop(clients);
    let has_subscribers = || {
        cluster
            .nodes
            .iter()
            .enumerate()
            .any(|(node, server)| node != 1 && subscriber_count(server) > 0)
    };
    eventually("all connections to close", || !has_subscribers()).await;
    Ok(())
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn lent_lock_admits_no_sibling_while_it_migrates_without_asking() -> Result {
    let cluster = Cluster::start(3, 0).await;
    let name = SlotName::new(&cluster, 0, "a");
    cluster.ok(1, "ACL SETUSER default -asking");
    let connect = || Client::connect(cluster.url()).lease(300 * SECOND);
    let (lender, remote, owner) = (connect().await?, connect().await?, Owner::new());
    let (lock, remote_lock) = (lender.lock(&name.text), remote.lock(&name.text));
    lock.call(async |_| {
        let guard = owner.scope(lock.call(|_| remote_lock.lock())).await?;
        // This returns once the lender has listed the holders for the first time.
        assert!(lock.try_lock().await?.is_none());

        cluster.open_slot(name.slot, 0, 1);
        let port = cluster.nodes[1].port();
        cluster.ok(
            0,
            &format!(
                "MIGRATE 127.0.0.1 {port} lockwright:{{{}}} 0 5000",
                name.text
            ),
        );
        assert!(timeout(2 * SECOND, lock.lock()).await.is_err());
        assert!(lock.is_locked().await.is_ok(), "monitoring does not wait");

        cluster.move_slot(name.slot, 0, 1);
        guard.unlock().await?;
        Ok(with_timeout("the sibling", lock.lock()).await?.unlock().await?)
    })
    .await
}
