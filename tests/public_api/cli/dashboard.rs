//! The flags of `run`, and the JSON keys of `ls` and the dashboard.

use std::process::Stdio;

use serde_json::Value;
use support::server::Server;
use support::time::with_timeout;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;
use tokio::process::Command;

use crate::*;

const PROGRAM: &str = env!("CARGO_BIN_EXE_lockwright");

pub fn command(server: &Server, args: &str) -> Command {
    let mut command = Command::new(PROGRAM);
    command
        .args(args.split(' '))
        .env("LOCKWRIGHT_URL", server.url())
        .stdout(Stdio::piped())
        .kill_on_drop(true);
    command
}

pub async fn stdout_of(command: &mut Command) -> TestResult<String> {
    let output = with_timeout("the command", command.output()).await?;
    assert!(output.status.success(), "{output:?}");
    Ok(String::from_utf8(output.stdout)?)
}

pub async fn get(address: &str, route: &str) -> TestResult<Value> {
    let mut stream = TcpStream::connect(address).await?;
    let request = format!("GET {route} HTTP/1.0\r\nHost: localhost\r\n\r\n");
    stream.write_all(request.as_bytes()).await?;
    let mut response = String::new();
    stream.read_to_string(&mut response).await?;
    let (_, body) = response.split_once("\r\n\r\n").ok_or("no body")?;
    Ok(serde_json::from_str(body)?)
}

/// Polls a route of the dashboard until its scan has found a deadlock.
async fn scan_with_deadlock(address: &str, route: &str) -> TestResult<Value> {
    loop {
        let scan = get(address, route).await?;
        if scan["deadlocks"][0].is_object() {
            return Ok(scan);
        }
        sleep(SHORT).await;
    }
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn run_keeps_its_flags() -> TestResult {
    let server = Server::start();
    let mut run = command(&server, "run pool --fair --permits 2 --label export --");
    let listed = stdout_of(run.args([PROGRAM, "ls", "--json"])).await?;
    let lock = &serde_json::from_str::<Value>(&listed)?[0];
    let expected = json!({ "name": "pool", "is_paused": false, "status": null, "cache": null });
    assert_has_fields(lock, &expected);
    assert_has_fields(&lock["holders"][0], &json!({ "label": "export" }));

    let slot = "run report --slot 2020-01-01T00:00:00Z -- echo ran";
    assert_eq!(stdout_of(&mut command(&server, slot)).await?, "ran\n");
    assert_eq!(stdout_of(&mut command(&server, slot)).await?, "");
    let every = "run report --every 1h -- echo ran";
    assert_eq!(stdout_of(&mut command(&server, every)).await?, "ran\n");
    Ok(())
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

    let mut dashboard = command(&server, "dashboard --listen 127.0.0.1:0").spawn()?;
    let mut lines = BufReader::new(dashboard.stdout.take().ok_or("no stdout")?).lines();
    let line = with_timeout("the dashboard's URL", lines.next_line()).await?;
    let address = line.as_deref().and_then(|line| line.split('/').nth(2));
    let address = address.ok_or("no URL")?;

    let scan = with_timeout("a scan", scan_with_deadlock(address, "/locks")).await?;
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

    let scan = with_timeout("a scan", scan_with_deadlock(address, "/overview")).await?;
    let clients = json!({ reader.client: 1 });
    let expected = json!({ "name": "users", "is_cache": true, "keys": 1, "clients": clients });
    assert_has_fields(&scan["groups"][0], &expected);
    Ok(())
}
