//! With a default URL, a client relies on a replicated server only while that is confirmed as the primary.

use std::mem::replace;
use std::pin::pin;
use std::sync::mpsc;
use std::time::{Duration, Instant, SystemTime};

use client_support::clients::connect_patiently;
use futures_util::poll;
use lockwright::{Client, Guard, LockError, LossReason, WithError};
use support::cluster::Cluster;
use support::proxy::Proxy;
use support::sentinel::{Sentinel, start_primary, start_replica, wait_for_replicas};
use support::server::{ReservedPort, Server, free_port};
use support::time::{TEST_TIMEOUT, eventually, with_timeout};
use tokio::time::{sleep, timeout};

use crate::{Result, SECOND};

/// Longer than a hold lasts without a confirmation.
const LONG_STALL: Duration = Duration::from_secs(9);

/// A primary and its replica behind a name.
struct Service {
    primary: Server,
    replica: Server,
    name: Proxy,
}

impl Service {
    async fn start() -> Self {
        let primary = start_primary();
        let replica = start_replica(&primary);
        wait_for_replicas(&primary, 1).await;
        // Valkey lists a replica as online while it is still loading the snapshot.
        let is_synchronized =
            || replica.connection().ok(&["INFO"]).text().contains("master_link_status:up");
        eventually("the replica's snapshot", is_synchronized).await;
        let name = Proxy::to(primary.port());
        Self {
            primary,
            replica,
            name,
        }
    }

    /// The old primary stays alive, and keeps its connections.
    fn promote(&self) {
        self.replica.connection().ok(&["REPLICAOF", "NO", "ONE"]);
        self.name.redirect_after(0, self.replica.port());
    }
}

async fn connect(url: &str) -> Client {
    connect_patiently(Client::connect(url)).await
}

/// Returns a hold that no replica has.
async fn hold_unreplicated(client: &Client, replica: &mut Server) -> Result<Guard> {
    replica.kill();
    Ok(client.lock("b").lock().await?)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs Redis"]
async fn holder_follows_its_name_to_the_promoted_replica() -> Result {
    let service = Service::start().await;
    let client = connect(&service.name.url()).await;
    service.replica.connection().ok(&["REPLICAOF", "NO", "ONE"]);
    let guard = client.lock("a").lock().await?;
    service.promote();

    let rival = connect(&service.replica.url()).await;
    assert!(rival.lock("a").try_lock().await?.is_none());
    guard.unlock().await?;
    assert!(rival.lock("a").try_lock().await?.is_some());
    Ok(())
}

/// Such a replica has no stream, so on loopback it resembles a new server, whose wait is brief.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs Redis"]
async fn holder_follows_its_name_to_a_replica_that_never_synchronized() -> Result {
    let mut service = Service::start().await;
    let empty = Server::start_with(&["--replicaof", "127.0.0.1", &free_port().to_string()]);
    let client = connect(&service.name.url()).await;
    let guard = client.lock("a").lock().await?;
    service.replica.kill();
    empty.connection().ok(&["REPLICAOF", "NO", "ONE"]);
    service.name.redirect_after(0, empty.port());

    let rival = connect(&empty.url()).await;
    assert!(rival.lock("a").try_lock().await?.is_none());
    Ok(guard.unlock().await?)
}

/// It expires on the old primary, where a rival's confirmation still counts.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs Redis"]
async fn hold_with_a_short_lease_is_not_extended_on_the_promoted_replica() -> Result {
    let service = Service::start().await;
    let client = connect(&service.name.url()).await;
    let long = client.lock("a").lock().await?;
    let short = client.lock("b").lease(2 * SECOND).await?;
    service.promote();
    with_timeout("the loss", short.lost()).await;

    let rival = connect(&service.replica.url()).await;
    assert!(rival.lock("a").try_lock().await?.is_none());
    Ok(long.unlock().await?)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs Redis"]
async fn idle_client_restores_a_record_that_the_promoted_replica_lacks() -> Result {
    let service = Service::start().await;
    let slot = SystemTime::now();
    let runs = async |client: &Client| {
        let work = async |_| Ok::<_, LockError>(());
        client.lock("job").call_once(slot, work).await.map(|it| it.is_some())
    };
    let idle = connect(&service.name.url()).await;
    service.replica.connection().ok(&["REPLICAOF", "NO", "ONE"]);
    assert!(runs(&idle).await?);
    service.promote();
    assert!(!runs(&connect(&service.replica.url()).await).await?);
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs Redis"]
async fn idle_client_gets_no_lock_from_the_old_primary() -> Result {
    let service = Service::start().await;
    let idle = connect(&service.name.url()).await;
    service.promote();
    let rival = connect(&service.replica.url()).await;
    let _guard = rival.lock("a").lock().await?;
    assert!(idle.lock("a").try_lock().await?.is_none());
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs Redis"]
async fn holder_that_is_cut_off_with_its_primary_gives_up_what_the_replica_lacks() -> Result {
    let mut service = Service::start().await;
    let patience = Client::connect(service.name.url()).unavailable_after(3 * SECOND);
    let client = connect_patiently(patience).await;
    let replicated = client.lock("a").lock().await?;
    // The first check notes the offset, and one of the next finds it acknowledged.
    let checks = || service.primary.command_calls(&["info"]);
    for _ in 0..4 {
        sleep(SECOND).await;
        // Each count is an `INFO` itself.
        let mut before = checks();
        eventually("a health check", || {
            replace(&mut before, checks()) + 1 < before
        })
        .await;
    }
    let young = hold_unreplicated(&client, &mut service.replica).await?;
    service.name.refuse(true);

    with_timeout("the loss", young.lost()).await;
    assert_eq!(young.loss_reason(), Some(LossReason::Unconfirmed));
    assert!(replicated.is_held());
    let refusal = client.lock("c").lock().await;
    assert!(
        matches!(&refusal, Err(LockError::Unavailable(text)) if text.contains("no longer be the primary")),
        "{refusal:?}"
    );

    service.name.refuse(false);
    assert!(client.lock("d").try_lock().await?.is_some());
    replicated.unlock().await?;
    Ok(())
}

/// The test's only thread is blocked, so the standby has to notice.
#[tokio::test]
#[ignore = "needs Redis"]
async fn blocking_work_gives_up_its_lock_without_the_runtime() -> Result {
    let service = Service::start().await;
    let client = connect(&service.name.url()).await;
    service.replica.signal("STOP");
    let guard = client.lock("a").lock().await?;
    let scripts = service.primary.script_calls();
    let (sender, has_ended) = mpsc::channel();
    let mut work = pin!(guard.with_blocking(move |held| {
        while held.is_held() {
            std::thread::sleep(SECOND / 50);
        }
        sender.send(()).unwrap();
    }));
    assert!(poll!(work.as_mut()).is_pending());
    let wait_for = |condition: &dyn Fn() -> bool| {
        let started = Instant::now();
        while !condition() {
            assert!(started.elapsed() < 2 * TEST_TIMEOUT);
            std::thread::sleep(SECOND / 50);
        }
    };
    // The standby has connected.
    wait_for(&|| service.primary.script_calls() > scripts + 2);
    service.name.refuse(true);
    wait_for(&|| has_ended.try_recv().is_ok());
    let outcome = work.await;
    assert!(
        matches!(
            outcome,
            Err(WithError::Lost {
                reason: LossReason::Unconfirmed,
                ..
            })
        ),
        "{outcome:?}"
    );
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs Redis"]
async fn primary_without_its_replica_keeps_working_at_maxclients() -> Result {
    let mut service = Service::start().await;
    let client = connect(&service.primary.url()).await;
    let mut admin = service.primary.connection();
    let guard = hold_unreplicated(&client, &mut service.replica).await?;
    admin.ok(&["CONFIG", "SET", "maxclients", "1"]);
    assert!(timeout(LONG_STALL, guard.lost()).await.is_err());
    assert!(client.lock("c").try_lock().await?.is_some());
    Ok(())
}

/// Each confirmation takes a new connection, and so lasts longer than the pause between two of them.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs Redis"]
async fn distant_primary_keeps_working_without_its_replica() -> Result {
    let keeps_working = async |delay_at_first: Duration, delay: Duration| -> Result {
        let mut service = Service::start().await;
        connect(&service.primary.url()).await.close().await;
        service.name.delay(delay_at_first);
        let client = connect(&service.name.url()).await;
        let old = client.lock("a").lock().await?;
        service.name.delay(delay);
        assert!(timeout(LONG_STALL, old.lost()).await.is_err());
        let young = hold_unreplicated(&client, &mut service.replica).await?;
        assert!(timeout(LONG_STALL, young.lost()).await.is_err());
        assert!(client.lock("c").try_lock().await?.is_some());
        old.unlock().await?;
        Ok(young.unlock().await?)
    };
    tokio::try_join!(
        keeps_working(SECOND / 2, SECOND / 2),
        keeps_working(SECOND / 5, SECOND / 5),
        keeps_working(Duration::ZERO, SECOND / 5),
    )?;
    Ok(())
}

/// Until the replica has synchronized, the server has a stream that nothing acknowledges.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs Redis"]
async fn first_replica_of_a_server_ends_no_hold() -> Result {
    let primary = Server::start_with(&[
        "--repl-diskless-sync",
        "yes",
        "--repl-diskless-sync-delay",
        "5",
    ]);
    let client = connect(&primary.url()).await;
    let guard = client.lock("a").lock().await?;
    assert!(timeout(LONG_STALL, guard.lost()).await.is_err());
    let _replica = start_replica(&primary);
    assert!(timeout(LONG_STALL, guard.lost()).await.is_err());
    wait_for_replicas(&primary, 1).await;
    Ok(guard.unlock().await?)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs Redis"]
async fn holder_waits_for_a_primary_that_refuses_connections() -> Result {
    let mut service = Service::start().await;
    let client = connect(&service.primary.url()).await;
    let guard = hold_unreplicated(&client, &mut service.replica).await?;
    service.primary.kill();
    assert!(timeout(LONG_STALL, guard.lost()).await.is_err());
    service.primary.restart();
    guard.unlock().await?;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs Redis"]
async fn lone_sentinel_does_not_confirm_a_primary_that_has_lost_its_replica() -> Result {
    let mut service = Service::start().await;
    let sentinel = Sentinel::start(&format!("127.0.0.1 {}", service.primary.port()), "");
    service.replica.kill();
    let is_gone =
        || service.primary.connection().ok(&["INFO"]).text().contains("connected_slaves:0");
    eventually("the replica's end", is_gone).await;
    let unreachable = [ReservedPort::new(), ReservedPort::new()];
    let ports = [
        sentinel.port(),
        unreachable[0].number,
        unreachable[1].number,
    ];
    let hosts = ports.map(|port| format!("127.0.0.1:{port}")).join(",");
    let client = connect(&format!(
        "redis-sentinel://{hosts}/main?unavailable_after=3s"
    ))
    .await;
    let refusal = client.lock("a").lock().await;
    assert!(
        matches!(&refusal, Err(LockError::Unavailable(text)) if text.contains("no longer be the primary")),
        "{refusal:?}"
    );
    Ok(())
}

async fn stall(client: &Client, primary: &Server, replica: &Server) -> Result {
    replica.signal("STOP");
    // This name is in the first quarter of the slots.
    let guard = client.lock("b").lock().await?;
    primary.signal("STOP");
    let is_lost = timeout(LONG_STALL, guard.lost()).await.is_ok();
    primary.signal("CONT");
    replica.signal("CONT");
    assert!(!is_lost, "{:?}", guard.loss_reason());
    Ok(guard.unlock().await?)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs Redis"]
async fn long_stall_loses_no_hold_while_the_sentinels_name_the_server() -> Result {
    let Service {
        primary, replica, ..
    } = Service::start().await;
    // It lacks a quorum, and so never starts a failover.
    let sentinel = Sentinel::start(&format!("127.0.0.1 {}", primary.port()), "");
    let client = connect(&format!(
        "redis-sentinel://127.0.0.1:{}/main",
        sentinel.port()
    ))
    .await;
    stall(&client, &primary, &replica).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs Redis"]
async fn long_stall_loses_no_hold_while_the_other_primaries_name_the_server() -> Result {
    let cluster = Cluster::start(3, 1).await;
    cluster.replicate(0, 3).await;
    wait_for_replicas(&cluster.nodes[0], 1).await;
    cluster.set("cluster-node-timeout 60000");
    let client = connect(&cluster.url()).await;
    assert!(cluster.slot_of("b") < 16384 / 3);
    stall(&client, &cluster.nodes[0], &cluster.nodes[3]).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs Redis"]
async fn replicated_server_works_at_a_round_trip_of_one_second() -> Result {
    let service = Service::start().await;
    // The first client of a server also has its recovery wait.
    connect(&service.primary.url()).await.close().await;
    service.name.delay(SECOND / 2);
    let client = connect(&service.name.url()).await;
    let guard = client.lock("a").lock().await?;
    assert!(timeout(LONG_STALL, guard.lost()).await.is_err());
    guard.unlock().await?;
    assert_eq!(service.primary.command_calls(&["wait"]), 0);
    Ok(())
}
