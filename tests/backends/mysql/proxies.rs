//! Errors that come from a proxy rather than from the server.

use std::time::Duration;

use anyhow::Context;
use lockwright::Client;

use crate::Result;
use crate::clients::wait_until_no_locks;
use crate::relay::FailingProxy;
use crate::support::logs;
use crate::support::service::Service;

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
