//! Proxies, which have errors of their own and may send reads to a replica.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use anyhow::Context;
use client_support::clients::wait_until_no_locks;
use lockwright::Client;
use support::logs;
use support::service::Service;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use crate::relay::FailingProxy;
use crate::{Result, relay};

const COM_QUERY: u8 = 3;

fn error_packet(code: u16, state: &str) -> Vec<u8> {
    let text = format!("#{state}error {code}");
    let header = [text.len() as u8 + 3, 0, 0, 1, 0xFF];
    [&header[..], &code.to_le_bytes(), text.as_bytes()].concat()
}

/// The lease is longer than any wait of these tests.
async fn connect_through_a_proxy(server: &Service) -> Result<(FailingProxy, Client)> {
    let proxy = FailingProxy::start(server.port(), "CALL lockwright_run").await?;
    let url = server.url_at(proxy.port) + "?ssl-mode=DISABLED";
    let client = Client::connect(url).lease(Duration::from_secs(600)).await?;
    Ok((proxy, client))
}

#[tokio::test]
#[ignore = "needs MariaDB"]
async fn temporary_errors_are_retried() -> Result {
    let server = Service::mysql();
    let (proxy, client) = connect_through_a_proxy(&server).await?;
    for code in [9001, 9002, 1907, 1927, 2003, 2006, 2013, 1105, 9501] {
        let error = error_packet(code, "HY000");
        let outcome = proxy.assert_is_retried(&client, &error).await;
        outcome.with_context(|| format!("error {code}"))?;
    }
    Ok(())
}

#[tokio::test]
#[ignore = "needs MariaDB"]
async fn refused_release_is_logged_and_retried() -> Result {
    let server = Service::mysql();
    let (proxy, client) = connect_through_a_proxy(&server).await?;
    let _collecting = logs::collect();
    let refusal = error_packet(1370, "42000");

    let guard = client.lock("a").await?;
    proxy.fail_next_request(&refusal);
    guard.unlock().await?;
    wait_until_no_locks(&client).await;
    let mut warnings = logs::thread_lines();
    warnings.retain(|line| line.starts_with("WARN") && line.contains("release failed"));
    assert!(
        matches!(&warnings[..], [line] if line.contains("error 1370")),
        "{warnings:?}"
    );

    let guard = client.lock("b").await?;
    proxy.fail_next_request(&refusal);
    drop(guard);
    wait_until_no_locks(&client).await;
    Ok(())
}

/// Forwards a connection, and records the text of each query.
async fn record_queries(
    mut client: TcpStream,
    mut server: TcpStream,
    queries: Arc<Mutex<Vec<String>>>,
) -> Result {
    let (mut from_client, mut to_client) = client.split();
    let (mut from_server, mut to_server) = server.split();
    let requests = async {
        while let Ok(header) = from_client.read_u32_le().await {
            let (length, sequence_number) = (header & 0xFF_FFFF, header >> 24);
            let mut payload = vec![0; length as usize];
            from_client.read_exact(&mut payload).await?;
            if let (0, [COM_QUERY, text @ ..]) = (sequence_number, &payload[..]) {
                queries.lock().unwrap().push(String::from_utf8_lossy(text).trim().to_owned());
            }
            to_server.write_all(&[&header.to_le_bytes()[..], &payload].concat()).await?;
        }
        anyhow::Ok(())
    };
    tokio::select! {
        result = requests => result,
        result = tokio::io::copy(&mut from_server, &mut to_client) => Ok(result.map(drop)?),
    }
}

/// A proxy that splits reads takes a query for one if it starts with `SELECT` or `SHOW`.
#[tokio::test]
#[ignore = "needs MariaDB"]
async fn no_query_looks_like_a_read() -> Result {
    let server = Service::mysql();
    let queries = Arc::<Mutex<Vec<String>>>::default();
    let recorded = queries.clone();
    let port = relay::start(server.port(), move |client, server| {
        record_queries(client, server, recorded.clone())
    });
    let client = Client::connect(server.url_at(port.await?) + "?ssl-mode=DISABLED").await?;

    let guard = client.lock("a").await?;
    assert_eq!(client.inspect("*").await?.len(), 1);
    guard.unlock().await?;
    client.semaphore("pool", 2).resize(3).await?;
    client.fenced("a").set(1, "new").await?;
    assert_eq!(client.fenced("a").peek().await?.as_deref(), Some("new"));
    #[cfg(feature = "cli")]
    {
        lockwright::cli_support::slot_records(&client, "*").await?;
        lockwright::cli_support::diagnose(&client).await?;
    }

    let mut queries = queries.lock().unwrap().clone();
    assert!(queries.iter().any(|query| query.contains("FROM lockwright_holds")));
    queries.retain(|query| query.starts_with("SELECT") || query.starts_with("SHOW"));
    assert!(queries.is_empty(), "{queries:#?}");
    Ok(())
}
