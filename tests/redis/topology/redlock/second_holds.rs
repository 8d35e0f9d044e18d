//! A downgrade or `keep_for` that needs a second hold, which too few servers grant.

use client_support::clients::wait_for_all_servers;
use lockwright::{Client, Guard, LockError};
use support::proxy::{Fault, Proxy};
use support::time::eventually;

use super::{LEASE, partition, queue_length, start_quorum};
use crate::{Result, SECOND};

/// Runs `test` on a write guard that has the votes of the last two servers. The first server has given
/// its vote to a waiter, and the last one answers renewals but no re-entry.
async fn with_refused_reentries(
    test: impl AsyncFnOnce(&Client, Guard, &Proxy) -> Result,
) -> Result {
    let (servers, [proxies, _others], [writer, waiter]) = start_quorum(LEASE).await?;
    partition(&proxies[0]);
    let guard = writer.rw_lock("a").write().await?;
    let _waiting = tokio::spawn(waiter.rw_lock("a").write().lock());
    eventually("the waiter", || queue_length(&servers[1]) == 1).await;
    proxies[0].refuse(false);
    wait_for_all_servers(&writer).await?;
    proxies[2].inject("\r\nenter\r\n", Fault::TruncateReply(0), usize::MAX);
    test(&writer, guard, &proxies[2]).await
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn refused_downgrade_is_no_loss() -> Result {
    with_refused_reentries(async |writer, mut guard, last_server| {
        let result = guard.downgrade().await;
        assert!(
            matches!(result, Err(LockError::Unavailable(_))),
            "{result:?}"
        );
        assert!(guard.is_held());

        last_server.clear_faults();
        wait_for_all_servers(writer).await?;
        guard.downgrade().await?;
        Ok(guard.unlock().await?)
    })
    .await
}

/// The work has finished, so a loop on `is_retryable` must not repeat it.
#[tokio::test]
#[ignore = "needs Redis"]
async fn refused_keep_of_a_reentry_is_not_retryable() -> Result {
    with_refused_reentries(async |writer, guard, _| {
        guard
            .call(async |held| {
                let reentry =
                    writer.rw_lock("a").write().call(async |held| held.keep_for(SECOND)).await;
                assert!(
                    matches!(reentry, Err(LockError::Interrupted { .. })),
                    "{reentry:?}"
                );
                assert!(held.is_held());
                Ok(())
            })
            .await
    })
    .await
}
