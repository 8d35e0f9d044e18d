//! Starts and queries Redis servers and Sentinels on hosts.

use std::net::TcpStream;
use std::process::Command;

use support::resp::{Connection, Reply};
use support::server::data_dir;

use crate::partitions::host::{Host, Process, wait_until};

pub const PORT: u16 = 6379;
pub const SENTINEL_PORT: u16 = 26379;

pub async fn start_server(host: Host, settings: &str) -> Process {
    let defaults = "save \"\"\nrepl-diskless-sync-delay 0\nrepl-ping-replica-period 1";
    start(host, PORT, &format!("{defaults}\n{settings}"), &[]).await
}

pub async fn start_sentinel(host: Host, settings: &str) -> Process {
    start(host, SENTINEL_PORT, settings, &["--sentinel"]).await
}

async fn start(host: Host, port: u16, settings: &str, args: &[&str]) -> Process {
    let (dir, address) = (data_dir(), host.address());
    let file = dir.path().join("redis.conf");
    let settings = format!("bind {address}\nport {port}\nprotected-mode no\n{settings}\n");
    std::fs::write(&file, settings).expect("write the configuration");
    let mut command = Command::new("redis-server");
    command.arg(file).args(args);
    let process = host.spawn(command, dir, "KILL");
    wait_until("a server", async || {
        TcpStream::connect((address, port)).is_ok()
    })
    .await;
    process
}

/// Runs a space-separated command. Tries again if a change of role closes the connection.
pub fn call(host: Host, port: u16, line: &str) -> Reply {
    let words: Vec<_> = line.split(' ').collect();
    let attempt = |_| Connection::at((host.address(), port).into()).try_call(&words);
    (0..10).find_map(attempt).unwrap_or_else(|| panic!("no reply to {line}"))
}

/// Like [`call`], on a server, for a command that must succeed.
pub fn ok(host: Host, line: &str) -> Reply {
    match call(host, PORT, line) {
        Reply::Error(error) => panic!("{line}: {error}"),
        reply => reply,
    }
}

pub fn is_primary(host: Host) -> bool {
    ok(host, "INFO replication").text().contains("role:master")
}

/// Returns whether `replicas` replicas of `primary` are in sync with it.
pub fn has_replicas(primary: Host, replicas: usize) -> bool {
    let info = ok(primary, "INFO replication").text();
    let is_current = |line: &&str| line.contains("state=online") && line.ends_with("lag=0");
    if info.lines().filter(is_current).count() != replicas {
        return false;
    }
    // A message is a write that needs no key.
    let mut connection = Connection::at((primary.address(), PORT).into());
    let count = replicas.to_string();
    connection.try_call(&["PUBLISH", "sync", ""]).is_some()
        && connection.try_call(&["WAIT", &count, "500"]) == Some(Reply::Int(replicas as i64))
}
