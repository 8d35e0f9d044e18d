//! A `gone` message that arrives while its ticket is collecting votes.

use lockwright::Client;
use support::time::with_timeout;

use super::{LEASE, start_quorum};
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
