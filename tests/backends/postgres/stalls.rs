//! A slow server costs no locks, and a stalled one is not flooded with connections.

use std::time::Duration;

use futures_util::future::select_all;
use lockwright::Client;
use support::progress::try_join_steadily;
use support::proxy::Proxy;
use support::service::Service;
use support::time::{TEST_TIMEOUT, within};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::{sleep, timeout};

use super::database::{Database, session};
use crate::Result;

/// Gives the shortest response timeout, 1 s.
const LEASE: Duration = Duration::from_secs(3);

/// Sends requests for `duration`, none of which may succeed.
async fn keep_requesting(client: &Client, duration: Duration) {
    let requests = async { while client.lock("a").await.is_err() {} };
    assert!(
        timeout(duration, requests).await.is_err(),
        "the server did not stall"
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs PostgreSQL"]
async fn missing_standby_blocks_one_session_per_client() -> Result {
    let mut database = Database::start().await?;
    database.client().await?;
    database
        .execute("ALTER SYSTEM SET synchronous_standby_names = 'absent'")
        .await?;
    database.restart().await?;
    let pool = Service::pgbouncer(&database.server);
    let direct = Client::connect(database.server.url()).lease(LEASE).await?;
    let pooled = Client::connect(pool.url()).lease(LEASE).await?;

    tokio::join!(
        keep_requesting(&direct, 2 * LEASE),
        keep_requesting(&pooled, 2 * LEASE)
    );
    let blocked =
        "SELECT count(*) FROM pg_stat_activity WHERE wait_event IN ('SyncRep', 'advisory')";
    assert_eq!(database.value::<i64>(blocked).await?, 2);

    database.execute("ALTER SYSTEM RESET synchronous_standby_names").await?;
    database.execute("SELECT pg_reload_conf()").await?;
    for client in [direct, pooled] {
        client.lock("b").await?.unlock().await?;
    }
    Ok(())
}

/// The locked table blocks requests, the handshake's queries, or the start of a session.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long: run by scripts/nightly services"]
async fn locked_tables_block_at_most_three_sessions_nightly() -> Result {
    let stalls = ["lockwright.ticket", "pg_proc", "pg_db_role_setting"].map(async |table| {
        let database = Database::start().await?;
        let client = Client::connect(database.server.url()).lease(LEASE).await?;
        database.execute(&format!("BEGIN; LOCK lockwright.ticket, {table}")).await?;
        keep_requesting(&client, 7 * LEASE).await;
        let blocked: i64 =
            database.value("SELECT count(*) FROM pg_locks WHERE NOT granted").await?;
        assert!(
            (1..=3).contains(&blocked),
            "{table} blocks {blocked} sessions"
        );
        database.execute("COMMIT").await?;
        anyhow::Ok(client.lock("b").await?.unlock().await?)
    });
    futures_util::future::try_join_all(stalls).await.map(drop)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs PostgreSQL"]
async fn slow_reply_does_not_cause_a_reconnect() -> Result {
    let database = Database::start().await?;
    let proxy = Proxy::to(database.server.port());
    let client = Client::connect(database.server.url_at(proxy.port())).await?;
    database.execute("BEGIN; LOCK lockwright.ticket").await?;
    let guard = tokio::spawn(client.lock("a").lock());
    sleep(Duration::from_secs(2)).await;
    database.execute("COMMIT").await?;
    guard.await??.unlock().await?;
    assert_eq!(proxy.connections(), 1);
    Ok(())
}

/// Probes commit nothing, so they stay prompt between the slow renewals of the volume lease.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs PostgreSQL"]
async fn slow_commits_revalidate_a_cached_value_only_once() -> Result {
    let database = Database::start().await?;
    let client = Client::connect(database.server.url()).lease(Duration::from_secs(600)).await?;
    let cache = client.cache("c", 1).lease(Duration::from_secs(15));
    let look_up = || cache.get("a", async { anyhow::Ok(1) });
    look_up().await?;
    let slow_down = "
        CREATE TABLE public.renewal (lock text);
        CREATE FUNCTION public.renewed() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN
            INSERT INTO public.renewal VALUES (NEW.lock);
            PERFORM pg_sleep(1.6);
            RETURN NEW;
        END $$;
        CREATE TRIGGER renewed BEFORE UPDATE OF ends ON lockwright.ticket
            FOR EACH ROW EXECUTE FUNCTION public.renewed()";
    database.execute(slow_down).await?;
    let renewals = async |pattern: &str| {
        let count = format!("SELECT count(*) FROM public.renewal WHERE lock LIKE '{pattern}'");
        database.value::<i64>(&count).await
    };
    within(3 * TEST_TIMEOUT, async {
        while renewals("%:volume:%").await? < 3 {
            look_up().await?;
            sleep(Duration::from_millis(50)).await;
        }
        anyhow::Ok(())
    })
    .await?;
    assert_eq!(renewals("%c:a").await?, 1);
    Ok(())
}

/// Every statement waits in the pooler's queue for about 2 s, and the renewals need three.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long: run by scripts/nightly services"]
async fn busy_pooler_loses_no_lock_nightly() -> Result {
    let server = Service::postgres();
    let pool = Service::pgbouncer(&server);
    let client = Client::connect(pool.url()).await?;
    let acquire = async |index| client.lock(format!("a{index}")).await;
    let guards = try_join_steadily((0..140).map(acquire)).await?;
    for _ in 0..20 {
        let load = session(&pool).await?;
        tokio::spawn(
            async move { while load.batch_execute("SELECT pg_sleep(0.2)").await.is_ok() {} },
        );
    }
    let first_loss = select_all(guards.iter().map(|guard| Box::pin(guard.lost())));
    assert!(timeout(Duration::from_secs(35), first_loss).await.is_err());
    Client::connect(pool.url()).await?.lock("b").await?.unlock().await?;
    try_join_steadily(guards.into_iter().map(|guard| guard.unlock())).await?;
    Ok(())
}

/// With `trust` authentication and no TLS, the server sends nothing before the session stalls.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs PostgreSQL"]
async fn silent_startup_stall_blocks_at_most_two_sessions() -> Result {
    let database = Database::start().await?;
    database.client().await?;
    // An autovacuum worker would stall too, and be counted.
    database.execute("ALTER SYSTEM SET autovacuum = off").await?;
    database.execute("SELECT pg_reload_conf()").await?;
    database.execute("BEGIN; LOCK pg_db_role_setting").await?;
    let url = database.server.url() + "?sslmode=disable&connect_timeout=1&unavailable_after=60s";
    let mut connect = Box::pin(Client::connect(url).into_future());
    assert!(timeout(2 * LEASE, &mut connect).await.is_err());
    let blocked: i64 = database.value("SELECT count(*) FROM pg_locks WHERE NOT granted").await?;
    assert!((1..=2).contains(&blocked), "{blocked} sessions are blocked");

    database.execute("COMMIT").await?;
    Ok(connect.await?.lock("a").await?.unlock().await?)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs PostgreSQL"]
async fn stall_without_track_activities_blocks_at_most_two_sessions() -> Result {
    let database = Database::start().await?;
    let url = database.server.url() + "?options=-c%20track_activities%3Doff";
    let client = Client::connect(url).lease(LEASE).await?;
    database.execute("BEGIN; LOCK lockwright.ticket").await?;
    keep_requesting(&client, 2 * LEASE).await;
    let blocked: i64 = database.value("SELECT count(*) FROM pg_locks WHERE NOT granted").await?;
    assert!((1..=2).contains(&blocked), "{blocked} sessions are blocked");

    database.execute("COMMIT").await?;
    Ok(client.lock("b").await?.unlock().await?)
}

/// The abandoned connections stay open, as they can behind a load balancer.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs PostgreSQL"]
async fn hung_host_does_not_use_up_the_session_limit() -> Result {
    let server = Service::postgres();
    let listener = TcpListener::bind("127.0.0.1:0").await?;
    let url = server.url_at(listener.local_addr()?.port())
        + "?sslmode=disable&connect_timeout=1&unavailable_after=30s";
    let port = server.port();
    tokio::spawn(async move {
        let mut hung = Vec::new();
        while let Ok((mut client, _)) = listener.accept().await {
            if hung.len() < 4 {
                hung.push(client);
                continue;
            }
            tokio::spawn(async move {
                let mut server = TcpStream::connect(("127.0.0.1", port)).await?;
                tokio::io::copy_bidirectional(&mut client, &mut server).await
            });
        }
    });
    Ok(Client::connect(url).await?.lock("a").await?.unlock().await?)
}
