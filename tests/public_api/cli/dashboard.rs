//! The routes and JSON keys of the dashboard.

use serde_json::Value;
use support::server::Server;
use support::time::with_timeout;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;
use tokio::process::Child;

use super::{command, stdout_of};
use crate::*;

struct Dashboard {
    address: String,
    query: String,
    _process: Child,
}

impl Dashboard {
    async fn start(server: &Server) -> TestResult<Self> {
        let mut process = command(server, "dashboard --listen 127.0.0.1:0").spawn()?;
        let mut lines = BufReader::new(process.stdout.as_mut().ok_or("no stdout")?).lines();
        let line = with_timeout("the dashboard's URL", lines.next_line()).await?;
        let address = line.as_deref().and_then(|line| line.split('/').nth(2));
        Ok(Self {
            address: address.ok_or("no URL")?.to_owned(),
            query: line.iter().flat_map(|it| it.rsplit('/').next()).collect(),
            _process: process,
        })
    }

    async fn get(&self, route: &str) -> TestResult<Value> {
        let mut stream = TcpStream::connect(&self.address).await?;
        let request = format!(
            "GET {route}{} HTTP/1.0\r\nHost: localhost\r\n\r\n",
            self.query
        );
        stream.write_all(request.as_bytes()).await?;
        let mut response = String::new();
        stream.read_to_string(&mut response).await?;
        let (_, body) = response.split_once("\r\n\r\n").ok_or("no body")?;
        Ok(serde_json::from_str(body)?)
    }

    /// Polls a route of the dashboard until its scan has found a deadlock.
    async fn scan_with_deadlock(&self, route: &str) -> TestResult<Value> {
        loop {
            let scan = self.get(route).await?;
            if scan["deadlocks"][0].is_object() {
                return Ok(scan);
            }
            sleep(SHORT).await;
        }
    }

    /// Polls the dashboard until its scan has found the caches.
    async fn groups(&self) -> TestResult<Vec<Value>> {
        loop {
            match self.get("/overview").await?["groups"].take() {
                Value::Array(groups) if !groups.is_empty() => return Ok(groups),
                _ => sleep(SHORT).await,
            }
        }
    }
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn dashboard_keeps_its_keys() -> TestResult {
    let server = Server::start();
    let client = Client::connect(server.url()).await?;
    let cache = client.cache("users", 10);
    cache.get("ann", ready(TestResult::Ok(1))).await?;
    let reader = client.inspect("users:ann").await?.remove(0).holders.remove(0);
    let (ann, bob) = (Owner::new(), Owner::new());
    let _a = ann.scope(client.lock("a")).await?;
    let _b = bob.scope(client.lock("b")).await?;
    for (owner, wanted) in [(ann, client.lock("b")), (bob, client.lock("a"))] {
        tokio::spawn(async move { owner.scope(wanted).await });
    }

    let dashboard = Dashboard::start(&server).await?;

    let scan = with_timeout("a scan", dashboard.scan_with_deadlock("/locks")).await?;
    assert_has_fields(&scan, &json!({ "trends": ["steady", "steady"] }));
    let locks = scan["locks"].as_array().ok_or("no locks")?;
    let lock = |name: &str| locks.iter().find(|lock| lock["name"] == name).expect(name);
    assert_has_fields(lock("a"), &json!({ "status": "deadlock", "cache": null }));
    assert_has_fields(lock("users:ann"), &json!({ "cache": "users" }));
    let deadlock = &scan["deadlocks"][0];
    assert!(deadlock["since"].is_u64());
    let cycle = deadlock["cycle"].as_array().ok_or("no cycle")?;
    let step = cycle.iter().find(|step| step["holds"] == "a");
    let step = step.ok_or("no step holds a")?;
    assert_has_fields(step, &json!({ "waits_for": "b" }));
    assert_eq!(step["holder"]["ticket"], lock("a")["holders"][0]["ticket"]);

    let scan = with_timeout("a scan", dashboard.scan_with_deadlock("/overview")).await?;
    let clients = json!({ reader.client: 1 });
    let expected = json!({ "name": "users", "is_cache": true, "keys": 1, "clients": clients });
    assert_has_fields(&scan["groups"][0], &expected);
    Ok(())
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn dashboard_keeps_its_keys_and_routes() -> TestResult {
    let server = Server::start();
    stdout_of(&mut command(&server, "run report --slot 2020-01-02 true")).await?;
    let client = Client::connect(server.url()).await?;
    let _guard = Owner::new().scope(client.lock("a")).await?;
    let holder = client.inspect("a").await?.remove(0).holders.remove(0);

    let dashboard = Dashboard::start(&server).await?;

    assert_eq!(dashboard.get("/slots").await?[0]["name"], "report");
    let first_scan = async {
        loop {
            match dashboard.get("/locks").await? {
                scan if scan["error"].is_null() => return TestResult::Ok(scan),
                _ => sleep(SHORT).await,
            }
        }
    };
    let scan = with_timeout("a scan", first_scan).await?;
    assert_eq!(scan["namespace"], "lockwright");
    assert!(!scan["owner_ids"][&holder.ticket].is_null(), "{scan}");
    Ok(())
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn caches_keep_their_patterns() -> TestResult {
    let server = Server::start();
    let client = Client::connect(server.url()).await?;
    let (cache, cached) = (
        client.cache("users", 1),
        client.rw_lock("settings").cached(),
    );
    cache.get("ann", load(1)).await?;
    cached.get(load(1)).await?;

    let dashboard = Dashboard::start(&server).await?;
    let groups = with_timeout("a scan", dashboard.groups()).await?;
    let listing = stdout_of(&mut command(&server, "ls")).await?;
    for (name, pattern) in [("users", "users:*"), ("settings", "settings")] {
        let group = groups.iter().find(|group| group["name"] == name).ok_or(name)?;
        assert_has_fields(group, &json!({ "pattern": pattern }));
        assert!(
            listing.split_whitespace().any(|word| word == pattern),
            "{listing}"
        );
    }
    Ok(())
}
