//! Scenarios for etcd and ZooKeeper, where a ticket's node lives as long as its client's session.

pub mod connection;
pub mod load;
pub mod pauses;
pub mod security;

use client_support::clients::{wait_for_waiters, wait_until_no_locks};
use futures_util::FutureExt;
use futures_util::future::try_join_all;
use lockwright::{Client, LockError};
use support::proxy::{Direction, Proxy};
use support::time::with_timeout;
use tokio::time::sleep;

use crate::harness::LEASE;
use crate::{MILLI, Result};

/// Suspends an acquire at each of its await points until its node has expired, then completes it.
pub async fn assert_suspended_acquire_leaves_no_node(url: &str) -> Result {
    let client = Client::connect(url).lease(LEASE).await?;
    let suspend_after = async |polls: u32| -> Result {
        let mut acquire = Box::pin(client.lock(polls.to_string()).lock());
        for _ in 0..polls {
            if let Some(guard) = (&mut acquire).now_or_never() {
                return Ok(guard?.unlock().await?);
            }
            sleep(200 * MILLI).await;
        }
        sleep(LEASE * 3 / 2).await;
        Ok(with_timeout("the lock", acquire).await?.unlock().await?)
    };
    try_join_all((1..=6).map(suspend_after)).await?;
    wait_until_no_locks(&client).await;
    Ok(())
}

/// Cuts off a waiter, which to the server is the same as a crash or a pause. `check_session`
/// asserts the timeout of its session, which bounds the delay.
pub async fn assert_unresponsive_waiter_expires(
    scheme: &str,
    port: u16,
    check_session: impl FnOnce() -> Result,
) -> Result {
    let proxy = Proxy::to(port);
    let url = |port| format!("{scheme}://127.0.0.1:{port}");
    let client = Client::connect(url(port)).await?;
    let waiter = Client::connect(url(proxy.port())).lease(LEASE).await?;
    let guard = client.lock("a").await?;
    let _waiting = tokio::spawn(waiter.lock("a").lock());
    wait_for_waiters(&client, "a", 1).await;
    check_session()?;

    proxy.black_hole(Direction::ToServer);
    guard.unlock().await?;
    let guard = with_timeout("the waiter to expire", client.lock("a").lock()).await?;
    Ok(guard.unlock().await?)
}

pub async fn assert_fenced_value_is_refused(client: &Client, name: &str) {
    let value = client.fenced(name);
    for result in [
        value.set(64, "ours").await,
        value.get(64).await.map(drop),
        value.peek().await.map(drop),
    ] {
        assert!(
            matches!(result, Err(LockError::Refused(_))),
            "{name}: {result:?}"
        );
    }
}

/// Acquires and releases a lock on a new client, and returns the token.
pub async fn next_token(url: &str) -> Result<i64> {
    let guard = Client::connect(url).await?.lock("a").await?;
    let token = guard.token();
    guard.unlock().await?;
    Ok(token)
}

/// Waits until the client has picked up new credentials.
pub async fn wait_until_accepted(client: &Client) {
    with_timeout("the server to accept the client", async {
        while client.inspect("a").await.is_err() {
            sleep(10 * MILLI).await;
        }
    })
    .await
}

/// Asserts that the server checks of `lockwright doctor` mention all `findings`.
#[cfg(feature = "cli")]
pub async fn assert_diagnosis(client: &Client, findings: &[&str]) {
    let report = format!("{:?}", lockwright::cli_support::diagnose(client).await);
    for finding in findings {
        assert!(report.contains(finding), "{finding:?} is not in {report}");
    }
}
