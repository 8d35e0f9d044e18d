//! The load that clients put on the server, and waiters that stop polling.

use std::time::Duration;

use client_support::clients::wait_for_waiters;
use futures_util::future::try_join_all;
use lockwright::{Client, Owner};
use support::mysql::Admin;
use support::proxy::{Direction, Proxy};
use support::service::Service;
use support::time::with_timeout;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use crate::mass_release::release_in_groups;
use crate::{MILLI, Result};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs MariaDB"]
async fn requests_and_delays_are_bounded() -> Result {
    let server = Service::mysql();
    let mut admin = Admin::connect(&server).await;
    acquire_commits_once(&server, &mut admin).await?;
    dead_waiters_expire_together(&server, &mut admin).await?;
    idle_waiters_share_one_poll(&server, 300, 150).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long: run by scripts/nightly services"]
async fn thousands_of_idle_waiters_share_one_poll_nightly() -> Result {
    for names in [1, 5000] {
        idle_waiters_share_one_poll(&Service::mysql(), 5000, names).await?;
    }
    Ok(())
}

async fn acquire_commits_once(server: &Service, admin: &mut Admin) -> Result {
    let started = Instant::now();
    let client = Client::connect(server.url()).lease(Duration::from_secs(3600)).await?;
    let before = admin.status("Com_commit").await;
    let mut guards = vec![client.lock_all(["x", "y", "z"]).await?];
    for index in 1..20 {
        guards.push(client.lock(index.to_string()).await?);
    }
    let commits = admin.status("Com_commit").await - before;
    let sweeps = started.elapsed().as_secs() / 10;
    assert!((20..=20 + sweeps).contains(&commits), "{commits} commits");
    client.close().await;
    Ok(())
}

/// Checks the stored deadlines rather than elapsed time, which depends on the machine's load.
async fn dead_waiters_expire_together(server: &Service, admin: &mut Admin) -> Result {
    let client = Client::connect(server.url()).await?;
    let reader = Client::connect(server.url()).await?;
    let guard = client.rw_lock("a").read().await?;
    let proxy = Proxy::to(server.port());
    let mut writers = JoinSet::new();
    for _ in 0..4 {
        let writer = Client::connect(server.url_at(proxy.port())).await?;
        writers.spawn(writer.rw_lock("a").write().lease(2000 * MILLI).lock());
    }
    wait_for_waiters(&client, "a", 4).await;
    proxy.black_hole(Direction::ToServer);
    sleep(100 * MILLI).await;
    let remaining: i64 = admin
        .get("SELECT MAX(expires_at) - TIMESTAMPDIFF(MICROSECOND, '1970-01-01', UTC_TIMESTAMP(6)) FROM lockwright_clients")
        .await;
    assert!(remaining <= 1_000_000, "{remaining} µs");
    with_timeout("the read lock", reader.rw_lock("a").read().lock())
        .await?
        .unlock()
        .await?;

    // The writers were only unreachable, and queue again.
    proxy.heal();
    guard.unlock().await?;
    while let Some(writer) = with_timeout("a writer", writers.join_next()).await {
        // A handoff leaves less than a second of this lease, so `unlock` could report an expiry.
        drop(writer??);
    }
    Ok(())
}

async fn idle_waiters_share_one_poll(server: &Service, waiters: usize, names: usize) -> Result {
    let mut admin = Admin::connect(server).await;
    let holder = Client::connect(server.url()).lease(Duration::from_secs(3600)).await?;
    let client = Client::connect(server.url()).await?;
    let name = |index| format!("idle {}", index % names);
    let guards = try_join_all((0..names).map(|index| holder.fair_lock(name(index)).lock())).await?;
    let mut tasks = JoinSet::new();
    for index in 0..waiters {
        let lock = client.fair_lock(name(index));
        // A waiter with an owner also looks for that owner's holds in other clients.
        tasks.spawn(async move {
            Owner::new().scope(async { anyhow::Ok(lock.await?.unlock().await?) }).await
        });
    }
    for queued in (100..=waiters).step_by(100) {
        admin.wait_until(&format!("COUNT(*) >= {queued} FROM lockwright_waiters")).await;
    }

    let started = Instant::now();
    let inserts = admin.status("Com_insert").await;
    let (requests, updates) = (
        admin.status("Questions").await,
        admin.status("Handler_update").await,
    );
    sleep(3000 * MILLI).await;
    let requests = admin.status("Questions").await - requests;
    let updates = admin.status("Handler_update").await - updates;
    let inserts = admin.status("Com_insert").await - inserts;
    let seconds = started.elapsed().as_secs();
    println!(
        "{waiters} waiters on {names} names: {requests} requests and {updates} updates in {seconds} s"
    );
    assert!(
        requests < 200 * seconds,
        "{requests} requests in {seconds} s"
    );
    assert!(updates <= seconds, "{updates} rows updated in {seconds} s");
    // Each recheck that reaches the server locks its row with an upsert.
    assert!(inserts < 100 * seconds, "{inserts} upserts in {seconds} s");

    let drain_one_name = async || {
        for _ in 0..waiters / names {
            with_timeout("a handoff", tasks.join_next()).await.expect("a waiter")??;
        }
        Ok(())
    };
    release_in_groups(guards, drain_one_name).await?;
    assert!(tasks.is_empty());
    Ok(())
}
