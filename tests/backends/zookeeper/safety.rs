//! Loss of quorum, sequence overflow, foreign data, suspended futures and data loss.

use std::cell::Cell;

use anyhow::Context;
use client_support::clients::wait_for_waiters;
use futures_util::future::try_join_all;
use lockwright::{Client, LockError};
use support::progress::while_rising;
use support::service::zookeeper_shell;
use support::time::{eventually, with_timeout};
use tokio::time::sleep;

use super::server::Server;
use crate::ephemeral::{
    assert_fenced_value_is_refused, assert_suspended_acquire_leaves_no_node,
    assert_unresponsive_waiter_expires, next_token,
};
use crate::harness::LEASE;
use crate::{MILLI, Result};

/// A leader cannot distinguish paused followers from followers that have elected its successor.
#[tokio::test]
#[ignore = "needs ZooKeeper"]
async fn leader_without_a_quorum_confirms_nothing() -> Result {
    let members = Server::ensemble(0)?;
    eventually("a leader", || members.iter().any(Server::is_leader)).await;
    let (leaders, followers): (Vec<_>, Vec<_>) =
        members.iter().partition(|member| member.is_leader());
    let signal_followers = |name| followers.iter().for_each(|member| member.signal(name));
    let url = leaders[0].url();
    let reader = Client::connect(&url).unavailable_after(2 * LEASE).await?;
    reader.fenced("a").set(1, "old").await?;
    let guard = Client::connect(&url).lease(LEASE).await?.lock("a").await?;

    signal_followers("STOP");
    with_timeout("the holder to detect the loss", guard.lost()).await;
    signal_followers("CONT");

    // Commits the pending proposals, which would block even a read that needs no quorum.
    let acquire = async {
        loop {
            match reader.lock("a").await {
                // The quorum can take longer to return than the reader waits.
                Err(LockError::Unavailable(_)) => {}
                result => return result,
            }
        }
    };
    with_timeout("the quorum", acquire).await?.unlock().await?;
    signal_followers("STOP");
    let read = reader.fenced("a").peek().await;
    assert!(matches!(read, Err(LockError::Unavailable(_))), "{read:?}");
    assert!(leaders[0].is_leader());
    Ok(())
}

#[tokio::test]
#[ignore = "needs ZooKeeper"]
async fn sequence_overflow_preserves_exclusion_and_token_order() -> Result {
    let server = Server::near_sequence_overflow()?;
    let client = Client::connect(server.url()).await?;
    let first = client.lock("a").await?;
    let last_token = Cell::new(first.token());
    let contend = async |_| -> Result {
        let client = Client::connect(server.url()).await?;
        for _ in 0..5 {
            let guard = client.lock("a").await?;
            assert!(last_token.replace(guard.token()) < guard.token());
            sleep(20 * MILLI).await;
            assert_eq!(last_token.get(), guard.token(), "mutual exclusion violated");
            guard.unlock().await?;
        }
        Ok(())
    };
    tokio::try_join!(
        while_rising(|| last_token.get(), try_join_all((0..4).map(contend))),
        async {
            wait_for_waiters(&client, "a", 4).await;
            Ok(first.unlock().await?)
        }
    )?;

    // Resetting the counter must not delete another application's data.
    zookeeper_shell(server.port, &["set /b theirs"]);
    client.lock("b").await?.unlock().await?;
    let result = client.lock("b").await;
    assert!(matches!(result, Err(LockError::Refused(_))), "{result:?}");
    assert!(zookeeper_shell(server.port, &["get /b"]).contains("theirs"));
    Ok(())
}

#[tokio::test]
#[ignore = "needs ZooKeeper"]
async fn foreign_znodes_are_ignored_or_refused() -> Result {
    let server = Server::standalone()?;
    let client = Client::connect(server.url()).await?;
    let paths = [
        "/a",
        "/%61",
        "/a%value",
        "/a/config",
        "/a/_c_6f1c2a34-5b6d-4e7f-8a9b-0c1d2e3f4a5b-latch-0000000000",
        "/a/_c_6f1c2a34-5b6d-4e7f-8a9b-0c1d2e3f4a5b-task-0000000001",
    ];
    let shell = |commands: &[String]| zookeeper_shell(server.port, commands);
    let mut commands = Vec::from(paths.map(|path| format!("create {path} theirs")));
    commands.push("create /private secret world:anyone:a".to_owned());
    commands.push("create -e /member".to_owned());
    shell(&commands);
    assert!(client.inspect("*").await?.is_empty());

    let _guard = client.lock("a").try_lock().await?.context("a free lock")?;
    let locks = client.inspect("*").await?;
    assert!(locks.len() == 1 && locks[0].waiters.is_empty(), "{locks:?}");
    client.force_release(&locks[0]).await?;
    assert_fenced_value_is_refused(&client, "a").await;
    let result = client.lock("member").await;
    assert!(matches!(result, Err(LockError::Refused(_))), "{result:?}");
    let values = shell(&paths.map(|path| format!("get {path}")));
    assert_eq!(values.matches("theirs").count(), paths.len(), "{values}");
    Ok(())
}

#[tokio::test]
#[ignore = "needs ZooKeeper"]
async fn suspended_acquire_leaves_no_node() -> Result {
    assert_suspended_acquire_leaves_no_node(&Server::standalone()?.url()).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs ZooKeeper"]
async fn unresponsive_waiter_expires_with_its_session() -> Result {
    let server = Server::standalone()?;
    assert_unresponsive_waiter_expires("zookeeper", server.port, || {
        let sessions = server.command("cons")?;
        assert!(
            sessions.contains(&format!("to={},", LEASE.as_millis() * 3 / 2)),
            "{sessions}"
        );
        Ok(())
    })
    .await
}

/// Follows the recovery procedure in `docs/backends/zookeeper.md`.
#[tokio::test]
#[ignore = "long: run by scripts/nightly services"]
async fn raising_the_epoch_restores_token_order_nightly() -> Result {
    let first_token = async |epoch| next_token(&Server::ensemble(epoch)?[0].url()).await;
    let highest = first_token(20).await?;
    assert!(first_token(0).await? < highest);
    assert!(first_token((highest >> 38) + 1).await? > highest);
    Ok(())
}
