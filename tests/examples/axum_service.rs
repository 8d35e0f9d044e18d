//! The axum example, run as separate processes on one Redis.

use std::net::SocketAddr;
use std::process::Stdio;

use anyhow::Context;
use client_support::clients::wait_for_waiters;
use futures_util::future::try_join_all;
use lockwright::Client;
use support::http::{JSON, request};
use support::server::{Server, signal};
use support::time::with_timeout;
use tokio::io::{AsyncBufReadExt, BufReader, Lines};
use tokio::process::{Child, ChildStdout, Command};

use crate::{Result, command};

mod crashes;
#[cfg(feature = "postgres")]
mod fleet;

struct Instance {
    process: Child,
    stdout: Lines<BufReader<ChildStdout>>,
    port: u16,
}

impl Instance {
    async fn start(server: &Server) -> Result<Self> {
        Self::start_with(&server.url(), None).await
    }

    async fn start_with(url: &str, store_url: Option<String>) -> Result<Self> {
        let mut process = Command::from(command("axum_service", &["--url", url]))
            .env_remove("STORE_URL")
            .envs(store_url.map(|url| ("STORE_URL", url)))
            .env("PORT", "0")
            .stderr(Stdio::inherit())
            .kill_on_drop(true)
            .spawn()?;
        let mut stdout = BufReader::new(process.stdout.take().context("no stdout")?).lines();
        let line = with_timeout("the address", stdout.next_line())
            .await?
            .context("the service exited")?;
        let address: SocketAddr = line.trim_start_matches("listening on ").parse()?;
        Ok(Self {
            process,
            stdout,
            port: address.port(),
        })
    }

    async fn status(&self, route: &str) -> Result<u16> {
        Ok(request(self.port, route, JSON, "").await?.status)
    }
}

/// Sends a request that must succeed, and returns the number in the response.
async fn call(port: u16, route: &str, body: &str) -> Result<u64> {
    let response = request(port, route, JSON, body).await?;
    assert_eq!(response.status, 200, "{route}");
    Ok(response.body.parse()?)
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn two_instances_lose_no_update_and_serve_no_stale_price() -> Result {
    let server = Server::start();
    let first = Instance::start(&server).await?;
    let second = Instance::start(&server).await?;
    let ports = [first.port, second.port];

    try_join_all((0..40).map(|n| call(ports[n % 2], "POST /accounts/anna", "5"))).await?;
    assert_eq!(call(first.port, "GET /accounts/anna", "").await?, 200);

    assert_eq!(second.status("GET /prices/boots").await?, 404);
    for (writer, price) in [(first.port, 100), (second.port, 80)] {
        call(writer, "PUT /prices/boots", &price.to_string()).await?;
        for reader in ports {
            assert_eq!(call(reader, "GET /prices/boots", "").await?, price);
        }
    }
    Ok(())
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn shutdown_drains_queued_requests_in_order_and_releases_all_locks() -> Result {
    let server = Server::start();
    let mut stopping = Instance::start(&server).await?;
    let other = Instance::start(&server).await?;
    let client = Client::connect(server.url()).namespace(crate::NAMESPACE).await?;
    assert_eq!(stopping.status("GET /prices/boots").await?, 404);
    assert_eq!(client.inspect("prices:*").await?.len(), 1);

    let blocker = client.fair_lock("invoices").await?;
    let mut requests = Vec::new();
    for port in [stopping.port, other.port, stopping.port, other.port] {
        requests.push(tokio::spawn(call(port, "POST /invoices", "")));
        wait_for_waiters(&client, "invoices", requests.len()).await;
    }
    signal(stopping.process.id().context("the service exited")?, "TERM");
    let line = with_timeout("the shutdown", stopping.stdout.next_line()).await?;
    assert_eq!(line.as_deref(), Some("draining requests"));
    blocker.unlock().await?;

    for (expected, request) in (1..).zip(requests) {
        assert_eq!(request.await??, expected);
    }
    assert!(with_timeout("the exit", stopping.process.wait()).await?.success());
    assert!(client.inspect("*").await?.is_empty());
    Ok(())
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn backend_check_follows_the_server() -> Result {
    let server = Server::start();
    let instance = Instance::start(&server).await?;
    assert_eq!(instance.status("GET /backend").await?, 200);
    server.signal("STOP");
    assert_eq!(instance.status("GET /backend").await?, 503);
    server.signal("CONT");
    with_timeout("recovery", async {
        while instance.status("GET /backend").await? != 200 {}
        Ok(())
    })
    .await
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn starts_before_redis_and_recovers_when_it_appears() -> Result {
    let mut server = Server::start();
    server.kill();
    let instance = Instance::start(&server).await?;
    assert_eq!(instance.status("GET /backend").await?, 503);
    server.restart();
    assert_eq!(call(instance.port, "POST /invoices", "").await?, 1);
    assert_eq!(instance.status("GET /backend").await?, 200);
    Ok(())
}
