//! The requests that re-entry and waiting owners cost.

use futures_util::future::try_join_all;
use lockwright::{Client, Owner};
use support::server::Server;
use support::time::eventually;
use tokio::time::sleep;

use crate::{Result, SECOND};

#[tokio::test]
#[ignore = "needs Redis"]
async fn reentry_sends_no_request() -> Result {
    let server = Server::start();
    let lock = Client::connect(server.url()).lease(600 * SECOND).await?.lock("a");
    let nest_guards = async {
        let mut guards = vec![lock.lock().await?];
        let before = server.script_calls();
        for _ in 0..10_000 {
            guards.push(lock.lock().await?);
        }
        anyhow::Ok(server.script_calls() - before)
    };
    assert_eq!(Owner::new().scope(nest_guards).await?, 0);

    let call_with = async |_| {
        let before = server.script_calls();
        try_join_all((0..1000).map(|_| lock.with(async |_| ()))).await?;
        anyhow::Ok(server.script_calls() - before)
    };
    assert_eq!(lock.with(call_with).await??, 0);
    Ok(())
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn contended_with_is_handed_off_locally() -> Result {
    let server = Server::start();
    let lock = Client::connect(server.url()).await?.lock("a");
    try_join_all((0..1000).map(|_| lock.with(|_| tokio::task::yield_now()))).await?;
    assert!(server.script_calls() < 50, "{}", server.script_calls());
    assert!(server.command_calls(&["hset"]) < 50);
    Ok(())
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn waiting_owners_do_not_poll() -> Result {
    let server = Server::start();
    let client = Client::connect(server.url()).await?;
    let _guard = client.lock_all(["plain", "fair"]).await?;
    // Each request for a held lock reads the head of the queue.
    let connected = server.command_calls(&["lindex"]);
    for _ in 0..300 {
        for lock in [client.lock("plain"), client.fair_lock("fair")] {
            tokio::spawn(async move { Owner::new().scope(lock).await });
        }
    }
    eventually("each owner's first request", || {
        server.command_calls(&["lindex"]) >= connected + 600
    })
    .await;
    let before = server.command_calls(&["evalsha", "lindex"]);
    sleep(4 * SECOND).await;
    let requests = server.command_calls(&["evalsha", "lindex"]) - before;
    assert!(requests < 100, "{requests}");
    Ok(())
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn keeping_a_reentry_reports_undetected_loss() -> Result {
    let server = Server::start();
    let (lock, owner) = (Client::connect(server.url()).await?.lock("a"), Owner::new());
    let (_outer, inner) = (
        owner.scope(lock.lock()).await?,
        owner.scope(lock.lock()).await?,
    );
    crate::harness::command(&server, "DEL lockwright:{a}");
    assert_eq!(
        inner.keep_for(60 * SECOND).await,
        Err(lockwright::LockError::Lost)
    );
    Ok(())
}
