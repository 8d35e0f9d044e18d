//! How `ls` and the dashboard show a cycle of calls that the queues do not reveal.

use std::sync::Arc;
use std::time::Duration;

use client_support::clients::wait_for_waiters;
use futures_util::future::try_join_all;
use lockwright::Client;
use support::time::{with_timeout, within};
use tokio::sync::{Barrier, oneshot};
use tokio::task::{JoinHandle, JoinSet, spawn};
use tokio::time::sleep;

use crate::harness::Fixture;
use crate::harness::dashboard::Dashboard;
use crate::ls::list;
use crate::optional_reads::old_hold;
use crate::{MILLI, Result};

const NAMES: [&str; 3] = ["order", "stock", "invoice"];

type Call = JoinHandle<Result>;

async fn connect(fixture: &Fixture, name: &str) -> Result<Client> {
    Ok(Client::connect(fixture.server.url()).name(name).await?)
}

/// Starts a call in each host, which holds one of [`NAMES`] and will wait for that of the next host.
/// Returns once all hold theirs. They continue when the caller has joined the barrier.
async fn start_calls(hosts: &[&Client]) -> Result<(Vec<Call>, Arc<Barrier>)> {
    let (go, mut calls) = (Arc::new(Barrier::new(hosts.len() + 1)), Vec::new());
    for (at, host) in hosts.iter().enumerate() {
        let (inner, go) = (host.lock(NAMES[(at + 1) % hosts.len()]), go.clone());
        let (holds, is_holding) = oneshot::channel();
        calls.push(spawn(host.lock(NAMES[at]).call(async move |_| {
            holds.send(()).unwrap();
            go.wait().await;
            inner.call(async |_| Ok(())).await
        })));
        is_holding.await?;
    }
    Ok((calls, go))
}

async fn wait_until_deadlocked(fixture: &Fixture, pattern: &str, count: usize) -> Result {
    within(Duration::from_secs(60), async {
        loop {
            let locks = list(fixture, pattern).await?;
            let locks = locks.as_array().into_iter().flatten();
            if locks.filter(|lock| lock["status"] == "deadlock").count() == count {
                return Ok(());
            }
            sleep(200 * MILLI).await;
        }
    })
    .await
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn ls_shows_a_cycle_in_one_process_until_a_call_gives_up() -> Result {
    let fixture = Fixture::new().await?;
    let web = connect(&fixture, "web").await?;
    let (mut calls, go) = start_calls(&[&web, &web]).await?;
    go.wait().await;
    wait_until_deadlocked(&fixture, "*", 2).await?;
    wait_until_deadlocked(&fixture, "order", 1).await?;
    wait_until_deadlocked(&fixture, "ord*", 1).await?;
    let listing = fixture.run("ls").await?;
    listing
        .assert_stdout(r#"holds "order" and waits for "stock""#)
        .assert_stdout(r#"holds "stock" and waits for "order""#);
    assert!(!listing.stdout.contains("probe"), "{listing:?}");

    calls.remove(0).abort();
    with_timeout("the other call", calls.remove(0)).await??;
    wait_until_deadlocked(&fixture, "*", 0).await
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn ls_of_one_held_name_needs_no_scan() -> Result {
    let fixture = Fixture::new().await?;
    let _guard = old_hold(&fixture).await?;
    assert_eq!(list(&fixture, "a").await?[0]["name"], "a");
    assert_eq!(fixture.server.command_calls(&["scan"]), 0);
    Ok(())
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn dashboard_shows_a_cycle_in_one_process_until_a_lock_is_released() -> Result {
    let fixture = Fixture::new().await?;
    let web = connect(&fixture, "web").await?;
    let (calls, go) = start_calls(&[&web, &web]).await?;
    go.wait().await;
    let dashboard = Dashboard::start(&fixture.server.url()).await?;
    let page = dashboard.open("/#/order").await?;
    page.wait_for("#verdict", "Deadlock").await?;
    page.wait_for("#why", "wait for each other").await?;
    page.wait_for("#rings", "stock").await?;
    page.wait_for("#list", "waits for stock").await?;
    page.wait_for("#holds", "waits for stock").await?;

    page.click("#holds button").await?;
    page.click_deliberately("#yes").await?;
    let results = with_timeout("the calls", try_join_all(calls)).await?;
    assert!(results[0].is_err() && results[1].is_ok(), "{results:?}");
    page.wait_for("#verdict", "Nothing is stuck").await?;
    page.close().await
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn cycle_among_busy_processes_is_shown_with_its_steps() -> Result {
    let fixture = Fixture::new().await?;
    let hosts = try_join_all(["web-1", "web-2", "web-3"].map(|it| connect(&fixture, it))).await?;
    let (_calls, go) = start_calls(&Vec::from_iter(&hosts)).await?;
    // Each host's ticket in each queue is then that of a task which holds nothing.
    let mut bystanders = JoinSet::new();
    for host in &hosts {
        bystanders.extend(NAMES.map(|name| host.lock(name).call(async |_| anyhow::Ok(()))));
    }
    for name in NAMES {
        wait_for_waiters(&fixture.client, name, 2).await;
    }
    go.wait().await;

    wait_until_deadlocked(&fixture, "*", 3).await?;
    let listing = fixture.run("ls").await?;
    let steps: Vec<_> = listing.stdout.lines().filter(|it| it.contains(" and waits ")).collect();
    assert_eq!(steps.len(), 3, "{listing:?}");
    for (at, name) in NAMES.iter().enumerate() {
        let host = format!("  web-{}", at + 1);
        let end = format!("holds {name:?} and waits for {:?}", NAMES[(at + 1) % 3]);
        let is_listed = steps.iter().any(|it| it.starts_with(&host) && it.ends_with(&end));
        assert!(is_listed, "{listing:?}");
    }

    let dashboard = Dashboard::start(&fixture.server.url()).await?;
    let page = dashboard.open("/").await?;
    page.wait_for("#verdict", "Deadlock").await?;
    for text in NAMES.into_iter().chain(["web-1", "web-2", "web-3"]) {
        page.wait_for("#rings", text).await?;
    }
    page.close().await
}
