//! Decisions that rest on a listing of the holders, while a server is missing from it.

use lockwright::{Client, Lock, Owner, RwLock};
use support::proxy::Fault;
use support::time::with_timeout;

use super::{LEASE, partition, start_quorum};
use crate::{Result, SECOND};

async fn is_locked(client: &Client) -> Result<bool> {
    Ok(client.lock("a").is_locked().await?)
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn holder_with_one_visible_vote_counts() -> Result {
    let (_servers, proxies, [holder, observer]) = start_quorum(LEASE).await?;
    partition(&proxies[0][2]);
    partition(&proxies[1][1]);
    let guard = holder.lock("a").await?;
    assert!(is_locked(&observer).await?);
    assert_eq!(observer.inspect("a").await?, []);

    guard.unlock().await?;
    assert!(!is_locked(&observer).await?);
    Ok(())
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn sibling_waits_for_an_owner_with_one_visible_vote() -> Result {
    let (_servers, proxies, [remote, lender]) = start_quorum(LEASE).await?;
    partition(&proxies[0][2]);
    let (lock, owner) = (lender.lock("a"), Owner::new());
    lock.call(async |_| {
        let remote_owner = owner.clone();
        let reenter = async move { remote_owner.scope(remote.lock("a")).await };
        let lend = lock.call(async |_| {
            let guard = tokio::spawn(reenter).await??;
            partition(&proxies[1][1]);
            anyhow::Ok(guard)
        });
        let guard = owner.scope(lend).await?;
        assert!(lock.try_lock_for(2 * SECOND).await?.is_none());

        guard.unlock().await?;
        Ok(with_timeout("the sibling", lock.lock()).await?.unlock().await?)
    })
    .await
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn writer_that_races_with_a_recall_does_not_deadlock() -> Result {
    reenter_during_recall(RwLock::write).await
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn reader_that_races_with_a_recall_does_not_deadlock() -> Result {
    reenter_during_recall(RwLock::read).await
}

/// The waiter refreshes its one vote until the lender leaves, and the lender waits for its sibling.
async fn reenter_during_recall(mode: fn(&RwLock) -> Lock) -> Result {
    let (servers, proxies, [remote, lender]) = start_quorum(LEASE).await?;
    proxies.iter().for_each(|proxies| partition(&proxies[2]));
    let first_server = Client::connect(servers[0].url()).await?;
    let (lock, owner) = (lender.rw_lock("a").write(), Owner::new());
    let call = lock.call(async |_| {
        let remote_owner = owner.clone();
        let remote = mode(&remote.rw_lock("a"));
        let reenter = async move { anyhow::Ok(remote_owner.scope(remote).await?.unlock().await?) };
        let lend = lock.call(async |_| {
            proxies[0][1].inject("enter", Fault::Drop, usize::MAX);
            let waiter = tokio::spawn(reenter);
            // The lender's hold, the loan, and the waiter's vote.
            while first_server.inspect("a").await?[0].holders.len() < 3 {}
            anyhow::Ok(waiter)
        });
        let waiter = owner.scope(lend).await?;
        // The recall begins while the second server is out of the waiter's reach.
        drop(lock.try_lock_for(SECOND).await?);
        proxies[0][1].clear_faults();
        proxies[0][1].heal();

        lock.lock().await?.unlock().await?;
        // Outlast `UPGRADE_TIMEOUT`. Until then, a refused waiter retries, and would succeed if the
        // lender released the lock.
        tokio::time::sleep(2 * SECOND).await;
        anyhow::Ok(waiter)
    });
    let waiter = with_timeout("the sibling", call).await?;
    with_timeout("the owner", waiter).await?
}

/// With a server down, one vote keeps every client from a majority.
#[tokio::test]
#[ignore = "needs Redis"]
async fn stray_vote_counts_only_until_a_majority_lacks_it() -> Result {
    let (servers, proxies, [observer]) = start_quorum(LEASE).await?;
    // A plain client's hold is a vote on that server alone.
    let stray = Client::connect(servers[0].url()).await?.lock("a").await?;
    partition(&proxies[0][2]);
    assert!(is_locked(&observer).await?);
    assert!(observer.lock("a").try_lock().await?.is_none());

    proxies[0][2].refuse(false);
    with_timeout("a complete listing", async {
        while is_locked(&observer).await? {}
        anyhow::Ok(())
    })
    .await?;

    partition(&proxies[0][2]);
    stray.unlock().await?;
    assert!(!is_locked(&observer).await?);
    Ok(with_timeout("the lock", observer.lock("a").lock()).await?.unlock().await?)
}
