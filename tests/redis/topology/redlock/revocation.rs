//! A `gone` message that arrives while its ticket is collecting votes, or is losing them one by one.

use lockwright::Client;
use support::time::{eventually, with_timeout};

use super::{LEASE, is_free, start_quorum};
use crate::{MILLI, Result};

/// A server sends the message when a stalled waiter's vote expires. The client checks it with a
/// renewal, which here overtakes two votes, and gets its last replies after the grant.
#[tokio::test]
#[ignore = "needs Redis"]
async fn stale_message_does_not_end_the_new_hold() -> Result {
    let (servers, [proxies], [client]) = start_quorum(LEASE).await?;
    let first_server = Client::connect(servers[0].url()).await?;
    proxies[0].delay(300 * MILLI);
    proxies[2].delay(300 * MILLI);

    let acquire = tokio::spawn(client.lock("a").lock());
    let first_vote = async {
        loop {
            if let Some(mut lock) = first_server.inspect("a").await?.pop() {
                return anyhow::Ok(lock.holders.remove(0));
            }
        }
    };
    let vote = with_timeout("the first vote", first_vote).await?;
    let channel = format!("lockwright:wake:{}", vote.client);
    let message = format!("gone {} lockwright:{{a}}", vote.ticket);
    let receivers = servers[1].connection().ok(&["PUBLISH", &channel, &message]);
    assert_eq!(receivers.int(), 1);

    // The write's confirmation is answered after that renewal.
    let guard = with_timeout("the lock", acquire).await??;
    guard.call_to_completion(async |_| Ok(())).await
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn forced_release_that_reaches_the_servers_in_turn_ends_the_hold() -> Result {
    let (_servers, [_direct, proxies], [holder, operator]) = start_quorum(LEASE).await?;
    proxies[1].delay(200 * MILLI);
    proxies[2].delay(400 * MILLI);
    take_over(&holder, &operator).await
}

/// The first server alone cannot show that its restored vote is a leftover, so the holder has to release it.
#[tokio::test]
#[ignore = "needs Redis"]
async fn forced_release_on_a_bare_majority_frees_the_lock() -> Result {
    let (mut servers, [_direct, proxies], [holder, operator]) = start_quorum(LEASE).await?;
    servers[2].kill();
    proxies[1].delay(400 * MILLI);
    take_over(&holder, &operator).await
}

/// The holder has restored the first vote, and has not yet heard about the second.
#[tokio::test]
#[ignore = "needs Redis"]
async fn unlock_just_after_a_forced_release_reports_the_loss() -> Result {
    let (mut servers, [_direct, proxies], [holder, operator]) = start_quorum(LEASE).await?;
    servers[2].kill();
    proxies[1].delay(400 * MILLI);
    let guard = holder.lock("a").await?;
    let seen = operator.inspect("a").await?.remove(0);
    let unlock = async {
        eventually("the second revocation", || is_free(&servers[1])).await;
        guard.unlock().await
    };
    let (revoked, unlocked) = tokio::join!(operator.force_release(&seen), unlock);
    assert!(unlocked.is_err());
    Ok(revoked?)
}

/// The holder checks each server's message with a renewal, which restores that server's vote.
async fn take_over(holder: &Client, operator: &Client) -> Result {
    let guard = holder.lock("a").await?;
    let seen = operator.inspect("a").await?.remove(0);
    operator.force_release(&seen).await?;
    with_timeout("the loss", guard.lost()).await;
    let next = with_timeout("the lock", operator.lock("a").lock()).await?;
    assert!(guard.unlock().await.is_err());
    Ok(next.unlock().await?)
}
