//! What `inspect` reports while the waiters for one lock are queued at different servers.

use lockwright::Client;
use support::time::{eventually, with_timeout};
use tokio::time::sleep;

use super::{LEASE, is_free, partition, queue_length, start_quorum};
use crate::{MILLI, Result};

/// Polls, because a listing leaves out a server whose reply is late.
async fn wait_for_listing(client: &Client, labels: [&str; 3]) -> Result {
    with_timeout("a listing with one holder and all waiters", async {
        loop {
            for lock in client.inspect("a").await? {
                let waiters = lock.waiters.iter().map(|it| it.label.as_deref());
                if lock.holders.len() == 1 && waiters.eq(labels.map(Some)) {
                    return Ok(());
                }
            }
            sleep(10 * MILLI).await;
        }
    })
    .await
}

/// The oldest waiter gets the first server's vote, so all later ones queue there, behind it.
#[tokio::test]
#[ignore = "needs Redis"]
async fn waiter_with_a_vote_is_listed_first() -> Result {
    let (servers, proxies, [holder, waiter]) = start_quorum(LEASE).await?;
    partition(&proxies[0][0]);
    let _guard = holder.fair_lock("a").await?;

    let wait = |label| tokio::spawn(waiter.fair_lock("a").label(label).lock());
    wait("first");
    eventually("the first waiter", || queue_length(&servers[1]) == 1).await;
    eventually("its vote", || !is_free(&servers[0])).await;
    for (label, length) in [("second", 1), ("third", 2)] {
        wait(label);
        eventually(label, || queue_length(&servers[0]) == length).await;
    }
    wait_for_listing(&waiter, ["first", "second", "third"]).await
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn waiter_that_cannot_reach_the_first_server_is_listed_once() -> Result {
    let (servers, proxies, [holder, waiter, cut_off]) = start_quorum(LEASE).await?;
    let _guard = holder.fair_lock("a").await?;

    let wait = |client: &Client, label| tokio::spawn(client.fair_lock("a").label(label).lock());
    for (label, length) in [("first", 1), ("second", 2)] {
        wait(&waiter, label);
        eventually(label, || queue_length(&servers[0]) == length).await;
    }
    partition(&proxies[2][0]);
    wait(&cut_off, "third");
    eventually("the third waiter", || queue_length(&servers[1]) == 1).await;
    wait_for_listing(&holder, ["first", "second", "third"]).await?;

    proxies[2][0].refuse(false);
    eventually("it to queue twice", || queue_length(&servers[0]) == 3).await;
    wait_for_listing(&holder, ["first", "second", "third"]).await
}
