//! A pooler's errors, and the sessions that it shares with other applications.

use std::time::Duration;

use anyhow::Context;
use lockwright::{Client, ConnectError};
use support::proxy::{Fault, Proxy};
use support::service::Service;
use support::time::with_timeout;

use super::database::session;
use crate::Result;
use crate::relay::FailingProxy;

/// An `ErrorResponse`, followed by `ReadyForQuery`.
fn error_response(state: &str, message: &str) -> Vec<u8> {
    let fields = format!("SERROR\0C{state}\0M{message}\0\0");
    let length = (fields.len() as u32 + 4).to_be_bytes();
    [b"E", &length[..], fields.as_bytes(), b"Z\0\0\0\x05I"].concat()
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn temporary_errors_are_retried() -> Result {
    let server = Service::postgres();
    let proxy = FailingProxy::start(server.port(), "/proxied").await?;
    let client = Client::connect(server.url_at(proxy.port))
        .lease(Duration::from_secs(600))
        .await?;
    for state in ["08P01", "08000", "57000", "58000", "XX000"] {
        let error = error_response(state, "no server is available");
        let outcome = proxy.assert_is_retried(&client, &error).await;
        outcome.with_context(|| format!("SQLSTATE {state}"))?;
    }
    Ok(())
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn login_errors_are_told_apart_by_their_text() -> Result {
    let server = Service::postgres();
    let proxy = FailingProxy::start(server.port(), "application_name\0").await?;
    let url = server.url_at(proxy.port) + "?sslmode=disable";
    for (state, message) in [
        ("XX000", "Tenant or user not found"),
        ("XX000", "md5 authentication failed"),
        ("58000", "No pool configured for database: shop"),
    ] {
        proxy.fail_next_request(&error_response(state, message));
        let result = Client::connect(&url).await.map(drop);
        assert!(
            matches!(result, Err(ConnectError::Refused(_))),
            "{result:?}"
        );
    }
    for (state, message) in [
        ("XX000", "max client connections reached"),
        ("58000", "Pool down for database: shop"),
    ] {
        proxy.fail_next_request(&error_response(state, message));
        Client::connect(&url).await.context(message)?;
    }
    Ok(())
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn shared_sessions_listen_to_nothing() -> Result {
    let server = Service::postgres();
    let pool = Service::pgbouncer(&server);
    let client = Client::connect(pool.url()).await?;
    client.lock("a").await?.unlock().await?;
    client.close().await;

    // Each transaction occupies one of the pool's two sessions.
    let applications = [session(&pool).await?, session(&pool).await?];
    for application in &applications {
        application.batch_execute("BEGIN").await?;
        let channels = application.query_typed("SELECT pg_listening_channels()", &[]).await?;
        assert_eq!(channels.len(), 0);
    }
    Ok(())
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn listens_through_a_tcp_proxy_and_with_session_pooling_declared() -> Result {
    let server = Service::postgres();
    let pool = Service::pgbouncer(&server);
    for (port, options) in [(server.port(), ""), (pool.port(), "?pgbouncer=false")] {
        let proxy = Proxy::to(port);
        proxy.inject("LISTEN", Fault::Duplicate, 1);
        Client::connect(server.url_at(proxy.port()) + options).await?;
        assert_eq!(proxy.captured(), 1, "{options}");
    }
    Ok(())
}

/// A writer that leaves the queue between two polls needs seconds for each key.
#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn direct_writer_waits_for_the_poll_of_a_pooled_cache() -> Result {
    let server = Service::postgres();
    let pool = Service::pgbouncer(&server);
    let reads = Client::connect(pool.url()).await?.cache("c", 200);
    let writes = Client::connect(server.url()).await?.cache::<()>("c", 1);
    let keys = Vec::from_iter((0..200).map(|key| key.to_string()));
    let load = async |keys: Vec<String>| anyhow::Ok(keys.into_iter().map(|key| (key, ())));
    reads.get_many_with(&keys, load).await?;

    let (singles, batch) = keys.split_at(6);
    let one_by_one = async {
        for key in singles {
            writes.write(key).await?.unlock().await?;
        }
        anyhow::Ok(())
    };
    with_timeout("the writes", one_by_one).await?;
    Ok(with_timeout("the batch", writes.write_all(batch).lock())
        .await?
        .unlock()
        .await?)
}
