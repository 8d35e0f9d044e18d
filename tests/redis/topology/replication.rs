//! The `replicas` option: a grant is valid only once replicas have acknowledged it.

use std::time::SystemTime;

use client_support::clients::{connect_patiently, wait_for_waiters, wait_until_no_locks};
use futures_util::FutureExt;
use futures_util::future::join_all;
use lockwright::{Client, LockError};
use support::proxy::Proxy;
use support::sentinel::{start_primary, start_replica, wait_for_replicas};
use support::time::{eventually, with_timeout, with_timeout_after, within};
use tokio::task::JoinHandle;

use crate::harness::FAILOVER_MARGIN;
use crate::{Result, SECOND};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs Redis"]
async fn acknowledged_lock_survives_the_primary() -> Result {
    let mut primary = start_primary();
    let proxy = Proxy::to(primary.port());
    let client =
        connect_patiently(Client::connect(proxy.url()).replicas(1).unavailable_after(SECOND)).await;

    // Without a replica, concurrent acquires must time out together rather than in sequence.
    let attempts = join_all((0..100).map(|name| client.lock(name.to_string()).lock()));
    for refusal in within(3 * SECOND + FAILOVER_MARGIN, attempts).await {
        assert!(
            matches!(&refusal, Err(LockError::Unavailable(message)) if message.contains("replicas")),
            "{refusal:?}"
        );
    }

    wait_until_no_locks(&client).await;

    let replica = start_replica(&primary);
    wait_for_replicas(&primary, 1).await;
    let (url, observer) = (
        proxy.url() + "?replicas=1",
        Client::connect(primary.url()).await?,
    );
    let (one, other) = (Client::connect(&url).await?, Client::connect(&url).await?);
    // While the replica is paused, neither a direct grant nor a handoff completes.
    let is_in_wait = || primary.clients().iter().any(|client| client["cmd"] == "wait");
    let assert_blocked_then_resume_replica = async |call: &JoinHandle<_>| {
        eventually("a WAIT", is_in_wait).await;
        assert!(!call.is_finished());
        replica.signal("CONT");
    };
    replica.signal("STOP");
    // An acquire that is never polled again must not block the others.
    let mut idle = Box::pin(one.lock("idle").lock());
    eventually("a WAIT", || {
        (&mut idle).now_or_never().is_some() || is_in_wait()
    })
    .await;
    let call = tokio::spawn(one.lock("a").lock());
    assert_blocked_then_resume_replica(&call).await;
    let guard = with_timeout("the lock", call).await??;
    let call = tokio::spawn(other.lock("a").lock());
    wait_for_waiters(&observer, "a", 1).await;
    replica.signal("STOP");
    guard.unlock().await?;
    assert_blocked_then_resume_replica(&call).await;
    let guard = with_timeout("the lock", call).await??;

    primary.kill();
    replica.connection().ok(&["REPLICAOF", "NO", "ONE"]);
    proxy.redirect_after(0, replica.port());
    let next = start_replica(&replica);
    let observer = Client::connect(replica.url()).await?;
    assert!(observer.lock("a").try_lock().await?.is_none());
    guard.unlock().await?;
    assert!(observer.lock("a").try_lock().await?.is_some());

    // Renewals also require acknowledgement.
    let short = Client::connect(&url).lease(SECOND).await?;
    let guard = with_timeout("the lock", short.lock("a").lock()).await?;
    drop(next);
    within(SECOND + FAILOVER_MARGIN, guard.lost()).await;
    Ok(())
}

/// The retry finds the record of the first attempt, which a failover would lose.
#[tokio::test]
#[ignore = "needs Redis"]
async fn slot_does_not_succeed_with_an_unreplicated_record() -> Result {
    let primary = start_primary();
    let replica = start_replica(&primary);
    wait_for_replicas(&primary, 1).await;
    let url = primary.url() + "?replicas=1&lease=6s&unavailable_after=2s";
    let client = connect_patiently(Client::connect(url)).await;
    let work = async |_| {
        replica.signal("STOP");
        Ok::<_, LockError>(())
    };
    let result = with_timeout_after("the result", 10 * SECOND, async {
        loop {
            match client.lock("job").call_once(SystemTime::now(), work).await {
                // A slow replica has kept the work from starting.
                Err(LockError::Unavailable(_)) => {}
                result => break result,
            }
        }
    })
    .await;
    assert!(
        matches!(result, Err(LockError::Interrupted { .. })),
        "{result:?}"
    );
    Ok(())
}
