//! etcd: faults, lease lifetime and interoperability with `etcdctl lock`.

mod elections;
mod limits;
mod safety;
mod security;
mod sessions;
mod traffic;
mod versions;

use std::io::{Write, read_to_string};
use std::net::TcpStream;

use anyhow::{Context, ensure};
use client_support::clients::{wait_for_waiters, wait_until_no_locks};
use lockwright::Client;
use support::server::signal;
use support::service::Service;
use support::time::with_timeout;
use tokio::time::{Instant, sleep};

use crate::harness::LEASE;
use crate::scenarios::{
    assert_hold_outlives_acquiring_runtime, assert_locks_survive,
    assert_unclaimed_grant_is_released, run_fault_scenarios,
};
use crate::{MILLI, Result};

fn etcdctl(server: &Service, args: &[&str]) -> std::process::Command {
    use std::process::Stdio;
    let mut command = std::process::Command::new("etcdctl");
    command
        .env("ETCDCTL_API", "3")
        .args(["--endpoints", &format!("127.0.0.1:{}", server.port())]);
    command.args(args).stdin(Stdio::null()).stdout(Stdio::piped());
    command
}

fn run(server: &Service, args: &[&str]) -> Result<String> {
    let output = etcdctl(server, args).output()?;
    ensure!(output.status.success(), "{output:?}");
    Ok(String::from_utf8(output.stdout)?)
}

fn grant_lease(server: &Service) -> Result<String> {
    let output = run(server, &["lease", "grant", "600"])?;
    let id = output.split(' ').nth(1).context("a lease ID")?;
    Ok(id.trim_start_matches('0').to_owned())
}

/// Returns the sum of a Prometheus metric over all its labels.
fn metric(server: &Service, name: &str) -> Result<u64> {
    let mut stream = TcpStream::connect(("127.0.0.1", server.port()))?;
    stream.write_all(b"GET /metrics HTTP/1.0\r\n\r\n")?;
    let values: Vec<f64> = read_to_string(stream)?
        .lines()
        .filter_map(|line| line.strip_prefix(name)?.rsplit(' ').next()?.parse().ok())
        .collect();
    ensure!(!values.is_empty(), "etcd has no metric {name}");
    Ok(values.iter().sum::<f64>() as u64)
}

#[test]
#[ignore = "long: run by scripts/nightly services"]
fn survives_faults_nightly() -> Result {
    run_fault_scenarios("etcd::survives_faults_nightly", Service::etcd)
}

/// Both use the same keys, so exclusion and handoff work in both directions.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[allow(
    clippy::zombie_processes,
    reason = "children are left running only if the test fails"
)]
async fn shares_locks_with_etcdctl() -> Result {
    let server = Service::etcd();
    let client = Client::connect(server.url()).await?;
    // Without a command, etcdctl holds the lock until it is interrupted.
    let mut theirs = etcdctl(&server, &["lock", "a"]).spawn()?;
    with_timeout("etcdctl to acquire the lock", async {
        while client.inspect("a").await.is_ok_and(|locks| locks.is_empty()) {}
    })
    .await;
    for lock in [
        client.lock("a"),
        client.rw_lock("a").read(),
        client.semaphore("a", 3),
    ] {
        assert!(lock.try_lock().await?.is_none(), "{lock:?}");
    }
    let ours = tokio::spawn(client.lock("a").lock());
    wait_for_waiters(&client, "a", 1).await;
    signal(theirs.id(), "INT");
    theirs.wait()?;
    let guard = with_timeout("the handoff", ours).await??;
    let mut theirs = etcdctl(&server, &["lock", "a", "true"]).spawn()?;
    wait_for_waiters(&client, "a", 1).await;
    assert!(theirs.try_wait()?.is_none());
    guard.unlock().await?;
    assert!(theirs.wait()?.success());

    // Compacting the revision history must not affect holders or waiters.
    let guard = client.lock("a").await?;
    let next = tokio::spawn(Client::connect(server.url()).await?.lock("a").lock());
    wait_for_waiters(&client, "a", 1).await;
    let revision = (guard.token() / 64).to_string();
    assert!(etcdctl(&server, &["compact", &revision]).status()?.success());
    guard.unlock().await?;
    with_timeout("the handoff", next).await??.unlock().await?;
    wait_until_no_locks(&client).await;
    Ok(())
}

/// One of three members is killed or paused, or leadership moves.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long: run by scripts/nightly services"]
async fn survives_one_member_failing_nightly() -> Result {
    let mut members = tokio::task::spawn_blocking(Service::etcd_cluster).await?;
    let url = Service::url_of(&members);
    for fault in ["kill", "stop", "move"].iter().cycle().take(6) {
        // Clients use the first member until it fails.
        let index = fastrand::usize(..3);
        println!("{fault} member {index}");
        let fail = || match *fault {
            "kill" => members[index].kill(),
            "stop" => members[index].signal("STOP"),
            _ => {
                let status = |member| {
                    let status = etcdctl(member, &["endpoint", "status"]).output();
                    String::from_utf8(status.expect("etcdctl must be installed").stdout)
                        .expect("UTF-8 output")
                };
                let statuses = members.each_ref().map(status);
                let leader = statuses
                    .iter()
                    .position(|status| status.contains(", true, "))
                    .expect("the cluster should have a leader");
                let id = statuses[(leader + 1) % 3].split(", ").nth(1).expect("an id").to_owned();
                let moved =
                    etcdctl(&members[leader], &["move-leader", &id]).output().expect("run etcdctl");
                assert!(moved.status.success(), "{moved:?}");
            }
        };
        assert_locks_survive(&url, fail).await?;
        match *fault {
            "kill" => members[index].restart(),
            "stop" => members[index].signal("CONT"),
            _ => {}
        }
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs etcd"]
async fn unclaimed_grant_is_released() -> Result {
    assert_unclaimed_grant_is_released(Service::etcd()).await
}

/// Some of these futures start a renewal of the session lease that all locks depend on.
#[tokio::test]
#[ignore = "needs etcd"]
async fn unpolled_future_does_not_block_lease_renewal() -> Result {
    let server = Service::etcd();
    // Long enough for a busy machine to renew between the acquires.
    let lease = 4 * LEASE;
    let client = Client::connect(server.url()).lease(lease).await?;
    let guard = client.lock("held").await?;
    let (started, mut unpolled) = (Instant::now(), Vec::new());
    while started.elapsed() < 2 * lease {
        let mut lock = Box::pin(client.lock(format!("{}", unpolled.len())).lock());
        match futures_util::FutureExt::now_or_never(&mut lock) {
            None => unpolled.push(lock),
            // The background thread got the reply while this one was preempted.
            Some(granted) => granted?.unlock().await?,
        }
        sleep(20 * MILLI).await;
    }
    assert!(!unpolled.is_empty());
    Ok(guard.unlock().await?)
}

#[test]
#[ignore = "needs etcd"]
fn hold_outlives_the_acquiring_runtime() -> Result {
    assert_hold_outlives_acquiring_runtime(&Service::etcd())
}

/// The previous release may still be in flight. That must not be mistaken for re-entry, which etcd
/// does not support.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs etcd"]
async fn owner_can_reacquire_after_drop() -> Result {
    let server = Service::etcd();
    let (client, owner) = (
        Client::connect(server.url()).await?,
        lockwright::Owner::new(),
    );
    for _ in 0..200 {
        drop(owner.scope(client.lock("a").lock()).await?);
    }
    Ok(())
}
