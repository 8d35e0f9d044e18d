//! Unix sockets, with the server or a pooler behind them.

use std::time::Duration;

use client_support::clients::wait_for_waiters;
use lockwright::{Client, ConnectError};
use support::service::Service;
use support::time::with_timeout;
use tokio::time::timeout;

use super::database::{Database, session};
use crate::Result;

fn socket_url(server: &Service) -> String {
    let (directory, port) = (server.directory().display(), server.port());
    format!("postgres://postgres@/postgres?host={directory}&port={port}")
}

/// Asserts that a client of `url` hands a lock to `other`, and gets it back.
async fn assert_shares_locks(url: &str, other: &Client) -> Result {
    let client = Client::connect(url).await?;
    let mut guard = client.lock("a").await?;
    for waiter in [other, &client] {
        let next = tokio::spawn(waiter.lock("a").lock());
        wait_for_waiters(other, "a", 1).await;
        guard.unlock().await?;
        guard = with_timeout("the handoff", next).await??;
    }
    Ok(guard.unlock().await?)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs PostgreSQL"]
async fn libpq_spellings_reach_the_socket() -> Result {
    let database = Database::on(Service::postgres_with_socket()).await?;
    let over_tcp = database.client().await?;
    let directory = database.server.directory().display().to_string();
    for template in [
        "postgres://ENCODED:PORT/postgres?",
        "postgres://postgres@/postgres?host=DIRECTORY&port=PORT&",
        "postgres://localhost:PORT/postgres?host=ENCODED&",
        "postgresql://?host=DIRECTORY/&port=PORT&dbname=postgres&user=postgres&",
        "postgres:///postgres?host=DIRECTORY/missing,DIRECTORY&port=PORT&",
        #[cfg(feature = "tls")]
        "postgres://ENCODED:PORT/postgres?sslmode=require&",
    ] {
        let url = template
            .replace("PORT", &database.server.port().to_string())
            .replace("ENCODED", &directory.replace('/', "%2F"))
            .replace("DIRECTORY", &directory);
        assert_shares_locks(&url, &over_tcp).await?;
        let _client = Client::connect(url + "application_name=local").await?;
        let is_local = "SELECT bool_and(client_port = -1) FROM pg_stat_activity
            WHERE application_name = 'local'";
        assert!(database.value::<bool>(is_local).await?, "{template}");
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs PostgreSQL"]
async fn pooler_behind_a_socket_is_detected() -> Result {
    let server = Service::postgres_with_socket();
    let pool = Service::pgbouncer_through_socket(&server);
    assert_shares_locks(&socket_url(&pool), &Client::connect(server.url()).await?).await?;

    // Each transaction occupies one of the pool's two sessions.
    let applications = [session(&pool).await?, session(&pool).await?];
    for application in &applications {
        application.batch_execute("BEGIN").await?;
        let channels = application.query_typed("SELECT pg_listening_channels()", &[]).await?;
        assert_eq!(channels.len(), 0);
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs PostgreSQL"]
async fn hold_survives_a_restart() -> Result {
    let mut server = Service::postgres_with_socket();
    let client = Client::connect(socket_url(&server)).lease(Duration::from_secs(600)).await?;
    let guard = client.lock("a").await?;
    server.restart();
    assert!(client.lock("b").await?.is_held());
    Ok(guard.unlock().await?)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs PostgreSQL"]
async fn startup_stall_blocks_at_most_two_sessions() -> Result {
    let database = Database::on(Service::postgres_with_socket()).await?;
    database.client().await?;
    // An autovacuum worker would stall too, and be counted.
    database.execute("ALTER SYSTEM SET autovacuum = off").await?;
    database.execute("SELECT pg_reload_conf()").await?;
    database.execute("BEGIN; LOCK pg_db_role_setting").await?;
    let url = socket_url(&database.server) + "&connect_timeout=1&unavailable_after=60s";
    let mut connect = Box::pin(Client::connect(url).into_future());
    assert!(timeout(Duration::from_secs(5), &mut connect).await.is_err());
    let blocked: i64 = database.value("SELECT count(*) FROM pg_locks WHERE NOT granted").await?;
    assert!((1..=2).contains(&blocked), "{blocked} sessions are blocked");

    database.execute("COMMIT").await?;
    Ok(connect.await?.lock("a").await?.unlock().await?)
}

#[tokio::test]
async fn errors_name_the_socket_and_not_the_password() -> Result {
    let directory = tempfile::tempdir()?;
    let path = directory.path().display();
    let url = format!("postgres://u:sesame@/d?unavailable_after=1s&host={path}");
    let error = Client::connect(&url).await.unwrap_err();
    assert!(
        matches!(&error, ConnectError::Unavailable(message)
            if message.contains(&format!("{path}/.s.PGSQL.5432: ")) && !message.contains("sesame")),
        "{error:?}"
    );
    for suffix in ["/x".repeat(60), "/%00".to_owned()] {
        let error = Client::connect(format!("{url}{suffix}")).await.unwrap_err();
        assert!(matches!(error, ConnectError::Invalid(_)), "{error:?}");
    }
    Ok(())
}

#[cfg(feature = "cli")]
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs PostgreSQL"]
async fn doctor_reports_what_is_behind_the_socket() -> Result {
    let server = Service::postgres_with_socket();
    let pool = Service::pgbouncer_through_socket(&server);
    for (url, finding) in [
        (socket_url(&server), "directly, over a Unix socket"),
        (
            socket_url(&pool),
            "set pgbouncer=false), over a Unix socket",
        ),
        (
            socket_url(&pool) + "&pgbouncer=false",
            "proxy or NAT, over a Unix socket",
        ),
    ] {
        let output = tokio::process::Command::new(env!("CARGO_BIN_EXE_lockwright"))
            .args(["doctor", "--url", &url])
            .output()
            .await?;
        let report = String::from_utf8(output.stdout)?;
        assert!(report.contains(finding), "{report}");
    }
    Ok(())
}
