//! Redis Sentinel: discovery, authentication and failover.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::SeqCst};
use std::sync::{Arc, Mutex};

use client_support::clients::wait_for_waiters;
use futures_util::future::try_join_all;
use lockwright::{Client, ConnectError, LockError};
use support::resp::Reply;
use support::sentinel::{Group, Sentinel};
use support::server::{Server, free_port};
use support::time::{eventually, with_timeout, within};
use tokio::time::{Instant, timeout};

use crate::harness::{FAILOVER_MARGIN, GATE};
use crate::{MILLI, Result, SECOND};

/// One critical section. Ordered by start time.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
struct Section {
    start: Instant,
    end: Instant,
    token: i64,
    client: usize,
}

/// Acquires a lock repeatedly until `stop` is set, recording each critical section.
async fn record_sections(
    client: Client,
    id: usize,
    stop: Arc<AtomicBool>,
    history: Arc<Mutex<Vec<Section>>>,
) -> Result {
    while !stop.load(SeqCst) {
        let guard = client.lock("busy").lock().await?;
        let start = Instant::now();
        let _ = timeout(fastrand::u32(1..10) * MILLI, guard.lost()).await;
        history.lock().unwrap().push(Section {
            start,
            end: Instant::now(),
            token: guard.token(),
            client: id,
        });
        let _ = guard.unlock().await;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs Redis"]
async fn locks_survive_failover() -> Result {
    let mut group = Group::start(3).await;
    let (holder, waiter) = (
        Client::connect(group.url()).await?,
        Client::connect(group.url()).await?,
    );
    // The Sentinel that leads a failover announces it with a different event than the others.
    let leader = group.url_of(&group.sentinels[..1]);
    let busy = [
        Client::connect(leader).lease(3 * SECOND).await?,
        Client::connect(group.url()).lease(3 * SECOND).await?,
    ];
    let (stop, history) = (Arc::new(AtomicBool::new(false)), Arc::default());
    let tasks = (0..6).map(|n| {
        tokio::spawn(record_sections(
            busy[n % 2].clone(),
            n % 2,
            stop.clone(),
            Arc::clone(&history),
        ))
    });
    let tasks: Vec<_> = tasks.collect();

    let unreplicated = holder.lock("b").await?;
    group.settle(3).await;
    for replica in &group.servers[1..] {
        let mut replica = replica.connection();
        replica.ok(&["CONFIG", "SET", "replica-read-only", "no"]);
        replica.ok(&["DEL", "lockwright:{b}"]);
    }
    for (fault, replicas) in [
        ("killed", 3),
        ("moved", 2),
        ("paused along with a Sentinel", 1),
    ] {
        let guard = holder.lock("a").await?;
        let next = tokio::spawn(waiter.lock("a").lock());
        wait_for_waiters(&holder, "a", 1).await;
        group.settle(replicas).await;
        let old = group.primary();
        match fault {
            "killed" => group.servers[old].kill(),
            "moved" => {
                let mut sentinel = group.sentinels[0].connection();
                // Retry, because the previous failover may still be in progress.
                let start_failover = || {
                    sentinel.call(&["SENTINEL", "FAILOVER", "main"]) == Reply::Status("OK".into())
                };
                eventually("a failover", start_failover).await;
            }
            _ => {
                group.servers[old].signal("STOP");
                group.sentinels[1].signal("STOP");
            }
        }
        eventually("another primary", || group.primary() != old).await;
        if fault == "moved" {
            eventually("the agreement of all Sentinels", || group.agrees()).await;
            // The old primary accepts writes for ten more seconds, so clients must leave it first.
            let mut old = group.servers[old].connection();
            let has_no_subscribers =
                || old.ok(&["PUBSUB", "CHANNELS", "lockwright:*"]).items().is_empty();
            within(
                5 * SECOND,
                eventually("all connections to close", has_no_subscribers),
            )
            .await;
        }
        within(2 * SECOND + GATE + FAILOVER_MARGIN, async {
            guard.unlock().await?;
            next.await??.unlock().await?;
            anyhow::Ok(())
        })
        .await?;
        assert!(unreplicated.is_held() && waiter.lock("b").try_lock().await?.is_none());
    }
    stop.store(true, SeqCst);
    for task in try_join_all(tasks).await? {
        task?;
    }
    let mut history = history.lock().unwrap().clone();
    history.sort();
    for pair in history.windows(2) {
        let overlap = pair[0].end.saturating_duration_since(pair[1].start);
        assert!(overlap < SECOND, "{overlap:?}");
    }
    // While two clients hold the lock, their sections can also alternate without overlapping. The
    // deposed client then has the lower token, for no longer than sections may overlap.
    for (index, section) in history.iter().enumerate() {
        let fenced_by = history[..index].iter().filter(|it| it.token >= section.token);
        for earlier in fenced_by {
            assert!(earlier.token > section.token && earlier.client != section.client);
            let stale_for = section.start - earlier.start;
            assert!(stale_for < SECOND, "{stale_for:?}");
        }
    }
    Ok(())
}

/// No announcement arrives, and with this lease the client would wait 10 s for the primary.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs Redis"]
async fn client_follows_a_failover_while_its_sentinel_hangs() -> Result {
    let group = Group::start(1).await;
    let client = Client::connect(group.url() + "?lease=60s&unavailable_after=60s").await?;
    let has_subscriber = |sentinel: &&Sentinel| {
        // A Sentinel has no PUBSUB command.
        let clients = sentinel.connection().ok(&["CLIENT", "LIST"]).text();
        clients.contains(" sub=2 ")
    };
    let (own, others): (Vec<_>, Vec<_>) = group.sentinels.iter().partition(has_subscriber);
    group.settle(1).await;
    own[0].signal("STOP");
    group.servers[0].signal("STOP");

    let attempt = tokio::spawn(client.lock("a").lock());
    let reports_replica = |sentinel: &&Sentinel| {
        let query = ["SENTINEL", "GET-MASTER-ADDR-BY-NAME", "main"];
        sentinel.connection().ok(&query).strings()[1] == group.servers[1].port().to_string()
    };
    eventually("a failover", || others.iter().all(reports_replica)).await;
    let _guard = within(2 * SECOND + GATE + FAILOVER_MARGIN, attempt).await??;
    Ok(())
}

/// The primary hangs without closing its connections and before the cached read is replicated, so
/// the new primary knows of no reader.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs Redis"]
async fn cached_value_is_not_stale_after_failover() -> Result {
    let group = Group::start(1).await;
    for sentinel in &group.sentinels {
        sentinel
            .connection()
            .ok(&["SENTINEL", "SET", "main", "down-after-milliseconds", "5000"]);
    }
    let reader = Client::connect(group.url()).lease(60 * SECOND).await?;
    let (price, cached) = (AtomicU64::new(100), reader.rw_lock("price").cached());
    let get = async || cached.get(async { Ok::<_, LockError>(price.load(SeqCst)) }).await;
    assert_eq!(*get().await?, 100);
    group.settle(1).await;
    let next = &group.servers[1];
    next.connection().ok(&["CONFIG", "SET", "replica-read-only", "no"]);
    assert_eq!(
        next.connection().ok(&["DEL", "lockwright:{price}"]).int(),
        1
    );

    group.servers[0].signal("STOP");
    let is_primary = || {
        // Sentinel disconnects all clients of the replica that it promotes.
        let role = next.connection().try_call(&["ROLE"]);
        role.is_some_and(|role| role.items()[0].text() == "master")
    };
    eventually("another primary", is_primary).await;
    let writer = Client::connect(next.url()).await?;
    let write_guard = with_timeout("the lock", writer.rw_lock("price").write().lock()).await?;
    price.store(80, SeqCst);
    write_guard.unlock().await?;
    assert_eq!(*with_timeout("the value", get()).await?, 80);
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs Redis"]
async fn discovery_succeeds_or_explains_the_failure() -> Result {
    let server = Server::start_with(&["--requirepass", "tulip"]);
    let plain = Server::start();
    let settings = "sentinel resolve-hostnames yes\nsentinel announce-hostnames yes\nrequirepass violet\n\
         user worker on >rose resetchannels &+promoted-slave &+switch-master +info +subscribe \
         +sentinel|get-master-addr-by-name";
    let sentinel = Sentinel::start(&format!("localhost {}", server.port()), settings);
    let address = format!("localhost:{}", sentinel.port());
    let url = |rest: &str| {
        format!(
            "redis-sentinel://:tulip@127.0.0.1:{},{address}/{rest}",
            free_port()
        )
    };

    let client = Client::connect(url("main/3?sentinel_user=worker&sentinel_password=rose")).await?;
    client.lock("a").await?.unlock().await?;
    let mut admin = server.connection();
    admin.ok(&["AUTH", "tulip"]);
    admin.ok(&["SELECT", "3"]);
    assert_eq!(admin.ok(&["EXISTS", "lockwright:{a}"]).int(), 1);

    for (url, message) in [
        (
            url("other?sentinel_user=worker&sentinel_password=rose"),
            "the name given to `sentinel monitor`",
        ),
        (url("main"), "NOAUTH"),
        (
            url("main?sentinel_user=worker&sentinel_password=rosy"),
            "WRONGPASS",
        ),
        (
            format!("redis-sentinel://127.0.0.1:{}/main", plain.port()),
            "is not a Sentinel",
        ),
    ] {
        let refusal = Client::connect(url).await.expect_err("the URL should be refused");
        assert!(
            matches!(&refusal, ConnectError::Refused(text) if text.contains(message)),
            "{refusal:?}"
        );
        assert!(!format!("{refusal:?}").contains("ros"), "{refusal:?}");
    }
    for url in [
        "redis-sentinel://h",
        "redis-sentinel:///main",
        "redis-sentinel://h/main/0/1",
        "redis-sentinel://h,:1/main",
    ] {
        assert!(
            matches!(Client::connect(url).await, Err(ConnectError::Invalid(_))),
            "{url}"
        );
    }
    let unreachable = format!("redis-sentinel://127.0.0.1:{}/main", free_port());
    let unreachable = Client::connect(unreachable).unavailable_after(SECOND).await;
    assert!(
        matches!(&unreachable, Err(ConnectError::Unavailable(message)) if message.contains("Sentinel")),
        "{unreachable:?}"
    );
    Ok(())
}

#[cfg(feature = "tls")]
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs Redis"]
async fn connects_over_tls() -> Result {
    use support::tls::{CertificateAuthority, server_arguments};

    let (authority, port) = (CertificateAuthority::new(), free_port());
    let arguments = server_arguments(&authority, port, "server");
    let _server = Server::start_with(&arguments.iter().map(String::as_str).collect::<Vec<_>>());
    let path = |name: &str| authority.path(name).display().to_string();
    let [ca, cert, key] = ["ca.pem", "server.pem", "server.key"].map(path);
    let settings = format!(
        "port 0\ntls-port PORT\ntls-ca-cert-file {ca}\ntls-cert-file {cert}\ntls-key-file {key}"
    );
    let sentinel = Sentinel::start(&format!("127.0.0.1 {port}"), &settings);
    let [cert, key] = ["client.pem", "client.key"].map(path);
    let url = format!(
        "rediss-sentinel://127.0.0.1:{}/main?ca={ca}&cert={cert}&key={key}",
        sentinel.port()
    );
    Client::connect(url).await?.lock("a").await?.unlock().await?;
    Ok(())
}
