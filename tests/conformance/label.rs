//! Labels, which name the job behind a ticket.

use client_support::clients::{wait_for_waiters, wait_until_no_locks};
use client_support::harness::{Backend, spawn_waiter};
use lockwright::{Client, Owner, TicketInfo};
use support::time::with_timeout;

use crate::{HOUR, Result};

fn labels(tickets: &[TicketInfo]) -> Vec<Option<&str>> {
    tickets.iter().map(|it| it.label.as_deref()).collect()
}

async fn assert_held_as(client: &Client, label: Option<&str>) -> Result {
    assert_eq!(labels(&client.inspect("a").await?[0].holders), [label]);
    Ok(())
}

pub async fn holders_and_waiters_show_their_labels(backend: &Backend) -> Result {
    let client = backend.client().await;
    let first = client.lock("a").label("first").await?;
    let second = spawn_waiter(client.lock("a").label("second"));
    wait_for_waiters(&client, "a", 1).await;
    let lock = &client.inspect("a").await?[0];
    assert_eq!(labels(&lock.holders), [Some("first")]);
    assert_eq!(labels(&lock.waiters), [Some("second")]);
    assert_eq!(serde_json::to_value(&lock.holders[0])?["label"], "first");

    first.unlock().await?;
    let unlabeled = with_timeout("the waiter", second).await??.with(async |_| {
        let _reentry = client.lock("a").label("inner").await?;
        assert_held_as(&client, Some("second")).await?;
        anyhow::Ok(tokio::spawn(client.lock("a").label("").lock()))
    });
    let _guard = with_timeout("the waiter", unlabeled.await??).await??;
    assert_held_as(&client, None).await
}

pub async fn label_is_any_text_of_limited_size(backend: &Backend) -> Result {
    // The longest name leaves the least room in a ticket.
    let client = Client::connect(backend.url()).name("n".repeat(64)).await?;
    let longest = "ü".repeat(20);
    for label in ["a b:1/kept:2", "'\\\"\0\n%,..", "<b>\x1b[2J", "0", &longest] {
        let lock = client.fair_lock("a").label(label);
        let guard = Owner::new().scope(lock).await?;
        assert_held_as(&client, Some(label)).await?;
        guard.unlock().await?;
    }
    // The limit falls between two characters, and then within one.
    for kept in [longest, "x".repeat(39)] {
        let guard = client.lock("a").label(format!("{kept}ü")).await?;
        assert_held_as(&client, Some(&kept)).await?;
        guard.unlock().await?;
    }
    wait_until_no_locks(&client).await;
    Ok(())
}

pub async fn label_survives_a_downgrade(backend: &Backend) -> Result {
    let client = backend.client().await;
    let mut guard = client.rw_lock("a").write().label("export").await?;
    guard.downgrade().await?;
    assert_held_as(&client, Some("export")).await
}

pub async fn label_survives_a_detach(backend: &Backend) -> Result {
    let client = Client::connect(backend.url()).name("n".repeat(64)).await?;
    let label = "x".repeat(40);
    let guard = client.fair_lock("a").label(&label).await?;
    let handle = guard.detach(HOUR).await?;
    assert_held_as(&client, Some(&label)).await?;
    let _guard = client.resume(&handle).await?;
    assert_held_as(&client, Some(&label)).await
}
