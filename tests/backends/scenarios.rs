//! Fault scenarios shared between backends.

use client_support::clients::{
    assert_stale_holder_is_fenced, wait_for_waiters, wait_until_no_locks,
};
use futures_util::future::join_all;
use lockwright::{Client, Guard, LockError};
use support::fence::Fence;
use support::proxy::{Direction, Proxy};
use support::service::Service;
use support::time::{with_timeout, within};
use support::worker;
use tokio::runtime::Runtime;
use tokio::time::Instant;

use crate::harness::{Fixture, LEASE, PROCESSES, PROGRESS_INTERVAL, handoffs, run_worker};
use crate::{MILLI, Result};

/// Runs the scenarios that every backend must pass, in sequence on one server.
///
/// `test` is the caller's full test name. Worker processes re-execute it and branch off here.
pub fn run_fault_scenarios(test: &'static str, start: fn() -> Service) -> Result {
    let runtime = Runtime::new()?;
    if let Some(config) = worker::config() {
        return runtime.block_on(run_worker(&config));
    }
    runtime.block_on(async {
        let server = start();
        let client = Client::connect(server.url()).lease(LEASE).await?;
        let mut fixture = Fixture {
            test,
            server,
            fence: Fence::start(),
            client,
        };
        killed_holder_expires_after_its_lease(&fixture).await?;
        paused_holder_loses_the_lock_and_is_fenced(&fixture).await?;
        lost_replies_preserve_holds_and_queue_positions(&fixture).await?;
        timeout_is_kept_while_the_server_is_silent(&fixture).await?;
        assert_locks_survive(&fixture.server.url(), || fixture.server.restart()).await?;
        processes_never_overlap(&fixture).await
    })
}

async fn killed_holder_expires_after_its_lease(fixture: &Fixture) -> Result {
    let mut holder = fixture.worker("lock").await;
    holder.wait_for("acquired").await;
    holder.kill();
    fixture.acquire_after_lease_expiry().await?.unlock().await?;
    wait_until_no_locks(&fixture.client).await;
    Ok(())
}

async fn paused_holder_loses_the_lock_and_is_fenced(fixture: &Fixture) -> Result {
    let mut holder = fixture.worker("lock").await;
    holder.wait_for("acquired").await;
    holder.send("write");
    assert_eq!(holder.wait_for("accepted").await, "true");
    holder.signal("STOP");
    let next = fixture.acquire_after_lease_expiry().await?;
    assert_stale_holder_is_fenced(holder, &fixture.fence, next).await?;
    wait_until_no_locks(&fixture.client).await;
    Ok(())
}

async fn lost_replies_preserve_holds_and_queue_positions(fixture: &Fixture) -> Result {
    let proxy = Proxy::to(fixture.server.port());
    // Each lost reply costs a response timeout, which follows the lease.
    let proxied = Client::connect(fixture.server.url_at(proxy.port()))
        .lease(12_000 * MILLI)
        .await?;
    for _ in 0..3 {
        proxy.drop_traffic(Direction::ToClient);
        let guard = with_timeout("the lock after a lost reply", proxied.lock("a").lock()).await?;
        assert!(fixture.client.lock("a").try_lock().await?.is_none());
        let next = tokio::spawn(fixture.client.lock("a").lock());
        wait_for_waiters(&fixture.client, "a", 1).await;
        proxy.drop_traffic(Direction::ToClient);
        let (unlocked, next) = tokio::join!(guard.unlock(), with_timeout("the handoff", next));
        unlocked?;
        let guard = next??;
        let queued = tokio::spawn(proxied.lock("a").lock());
        wait_for_waiters(&fixture.client, "a", 1).await;
        proxy.disconnect();
        guard.unlock().await?;
        with_timeout("the handoff after a disconnect", queued).await??.unlock().await?;
    }
    wait_until_no_locks(&fixture.client).await;
    Ok(())
}

async fn timeout_is_kept_while_the_server_is_silent(fixture: &Fixture) -> Result {
    let proxy = Proxy::to(fixture.server.port());
    // With this lease, the backend's own response timeout is 10 s.
    let url = fixture.server.url_at(proxy.port());
    let client = Client::connect(url).lease(60_000 * MILLI).await?;
    proxy.black_hole(Direction::ToServer);
    let lock = client.lock("silent").timeout(1000 * MILLI);
    let result = within(4000 * MILLI, lock.lock()).await;
    assert!(
        matches!(result, Err(LockError::Unavailable(_))),
        "{result:?}"
    );
    Ok(())
}

/// Asserts that a holder, a waiter and an idle client all survive `fault`, which must last less
/// than the default lease of 30 s.
pub async fn assert_locks_survive(url: &str, fault: impl FnOnce()) -> Result {
    let connect = async || Client::connect(url).await;
    let (one, other, idle) = tokio::try_join!(connect(), connect(), connect())?;
    let guard = one.lock("a").await?;
    let next = tokio::spawn(other.lock("a").lock());
    wait_for_waiters(&one, "a", 1).await;
    fault();
    assert!(with_timeout("a reply", try_lock_until_reachable(&idle)).await.is_none());
    assert!(guard.is_held() && !next.is_finished());
    with_timeout("the release", guard.unlock()).await?;
    with_timeout("the handoff", next).await??.unlock().await?;
    wait_until_no_locks(&one).await;
    Ok(())
}

/// Retries `try_lock` until the server replies.
async fn try_lock_until_reachable(client: &Client) -> Option<Guard> {
    loop {
        if let Ok(acquired) = client.lock("a").try_lock().await {
            return acquired;
        }
    }
}

async fn processes_never_overlap(fixture: &Fixture) -> Result {
    let started = Instant::now();
    let mut workers = join_all((0..PROCESSES).map(|_| fixture.worker("work"))).await;
    for worker in &mut workers {
        for _ in 0..handoffs() / PROCESSES / PROGRESS_INTERVAL {
            worker.wait_for("progress").await;
        }
    }
    let cell = fixture.fence.cell("hot");
    assert_eq!((cell.accepted, cell.refused), (2 * handoffs() as u64, 0));
    println!("{} handoffs in {:?}", handoffs(), started.elapsed());
    wait_until_no_locks(&fixture.client).await;
    Ok(())
}

/// A node lives as long as its session, so the client must delete the node of an acquire that is
/// never polled again.
#[cfg(any(feature = "etcd", feature = "zookeeper"))]
pub async fn assert_unclaimed_grant_is_released(server: Service) -> Result {
    let client = Client::connect(server.url()).await?;
    let short_lived = Client::connect(server.url()).lease(LEASE).await?;
    let _unpolled = loop {
        let mut lock = Box::pin(short_lived.lock("a").lock());
        let acquired = loop {
            match futures_util::FutureExt::now_or_never(&mut lock) {
                None if client.inspect("a").await?.is_empty() => {}
                acquired => break acquired,
            }
        };
        match acquired {
            Some(guard) => guard?.unlock().await?, // completed before `inspect` saw it, so retry
            None => break lock,
        }
    };
    with_timeout("the handoff", client.lock("a").lock()).await?.unlock().await?;
    Ok(())
}

/// A task may acquire a lock, pass the guard on, and then have its runtime shut down.
#[cfg(any(feature = "etcd", feature = "zookeeper"))]
pub fn assert_hold_outlives_acquiring_runtime(server: &Service) -> Result {
    let (runtime, short_lived) = (Runtime::new()?, Runtime::new()?);
    let connect = || runtime.block_on(Client::connect(server.url()).into_future());
    let (client, other) = (connect()?, connect()?);
    let guard = short_lived.block_on(client.lock("a").lock())?;
    drop(short_lived);
    runtime.block_on(async {
        assert!(other.lock("a").try_lock_for(2500 * MILLI).await?.is_none());
        Ok(guard.unlock().await?)
    })
}
