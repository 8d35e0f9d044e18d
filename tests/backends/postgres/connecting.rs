//! URL options, the choice of host, and errors that a retry cannot fix.

use std::net::TcpListener;

use lockwright::{Client, ConnectError};
use support::progress::try_join_steadily;
use support::service::Service;
use support::time::with_timeout;

use super::database::Database;
use crate::Result;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs PostgreSQL"]
async fn libpq_options_work_on_a_server_without_tls() -> Result {
    let database = Database::start().await?;
    let connect = |options| Client::connect(format!("{}?{options}", database.server.url()));
    for options in [
        "sslmode=disable",
        "sslmode=allow&channel_binding=disable",
        "sslmode=prefer&channel_binding=prefer&gssencmode=disable",
        "connect_timeout=10&target_session_attrs=read-write",
        "connect_timeout=0&target_session_attrs=any&pgbouncer=true",
        "options=-c%20statement_timeout%3D5s",
    ] {
        connect(options).await?.lock("a").await?.unlock().await?;
    }
    let _client = connect("application_name=shop").await?;
    assert_eq!(database.connections("shop").await?, 1);
    assert_refused(connect("options=-c%20misspelled%3D1").await, "misspelled");

    for options in [
        "sslmode=require",
        "sslmode=verify-full",
        "skip_verify=true",
        "channel_binding=require",
    ] {
        let error = connect(options).await.expect_err(options);
        assert!(
            !error.is_retryable() && error.to_string().contains("TLS"),
            "{options}: {error}"
        );
    }
    Ok(())
}

#[tokio::test]
async fn invalid_and_contradictory_options_are_rejected() -> Result {
    let listener = TcpListener::bind("127.0.0.1:0")?;
    for options in [
        "sslmode=sesame",
        "sslmode=verify-ca",
        "sslmode=disable&sslmode=require",
        "sslmode=disable&ssl=true",
        "sslmode=disable&channel_binding=require",
        "sslmode=prefer&tls_name=sesame",
        "sslmode=require&sslrootcert=system",
        "sslmode=verify-full&skip_verify=true",
        "sslrootcert=sesame",
        "sslcert=sesame",
        "gssencmode=require",
        "connect_timeout=sesame",
        "target_session_attrs=standby",
    ] {
        let url = format!("postgres://{}/d?{options}", listener.local_addr()?);
        let error = Client::connect(url).await.expect_err(options);
        assert!(
            !error.is_retryable() && !error.to_string().contains("sesame"),
            "{options}: {error}"
        );
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs PostgreSQL"]
async fn permanent_errors_are_not_retried() -> Result {
    let mut database = Database::start().await?;
    database.execute("ALTER ROLE app SUPERUSER PASSWORD 'p@/ss'").await?;
    let rules = "host all app 127.0.0.1/32 scram-sha-256\nhost all all 127.0.0.1/32 trust";
    database.write_file("pg_hba.conf", rules).await?;
    database.restart().await?;

    Client::connect(database.url_as("app:p%40%2Fss")).await?;
    assert_refused(
        Client::connect(database.url_as("app")).await,
        "requires a password",
    );
    assert_refused(
        Client::connect(database.url_as("app:wrong")).await,
        "authentication failed",
    );
    Client::connect(database.url_as("") + "?user=app&password=p%40%2Fss").await?;

    let pool = Service::pgbouncer(&database.server);
    assert_refused(
        Client::connect(pool.url() + "?options=-c%20misspelled%3D1").await,
        "startup parameter",
    );
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs PostgreSQL"]
async fn primary_is_found_behind_hung_hosts_and_a_standby() -> Result {
    let primary = Service::postgres();
    let standby = Service::postgres_standby(primary.port());
    let listener = TcpListener::bind("127.0.0.1:0")?;
    let hung = listener.local_addr()?;
    let url = format!(
        "postgres://{hung},{hung},{hung},127.0.0.1:{},localhost:{}/postgres",
        standby.port(),
        primary.port()
    );
    let clients = (0..10).map(async |_| Client::connect(&url).await);
    for client in try_join_steadily(clients).await? {
        client.lock("a").await?.unlock().await?;
    }
    Ok(())
}

/// A planned switchover can make the old primary read-only without closing its sessions.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs PostgreSQL"]
async fn client_leaves_a_server_that_becomes_read_only() -> Result {
    let (old, new) = (Database::start().await?, Database::start().await?);
    set_read_only(&new, "on").await?;
    let [old_port, new_port] = [old.server.port(), new.server.port()];
    let url = format!("postgres://127.0.0.1:{old_port},127.0.0.1:{new_port}/postgres");
    let client = Client::connect(url).await?;

    set_read_only(&old, "on").await?;
    set_read_only(&new, "off").await?;
    let _guard = client.lock("a").await?;
    assert_eq!(new.client().await?.inspect("a").await?.len(), 1);
    Ok(())
}

async fn set_read_only(database: &Database, value: &str) -> Result {
    database
        .execute(&format!(
            "ALTER SYSTEM SET default_transaction_read_only = {value}"
        ))
        .await?;
    database.execute("SELECT pg_reload_conf()").await?;
    with_timeout("the reload", async {
        while database.value::<String>("SHOW transaction_read_only").await? != value {}
        Ok(())
    })
    .await
}

#[track_caller]
fn assert_refused(outcome: std::result::Result<Client, ConnectError>, reason: &str) {
    assert!(
        matches!(&outcome, Err(ConnectError::Refused(message)) if message.contains(reason)),
        "expected a refusal with {reason:?}, got {outcome:?}"
    );
}
