//! Holders and waiters whose process is killed, paused or terminated.

use std::time::Duration;

use client_support::clients::{
    assert_stale_holder_is_fenced, wait_for_waiters, wait_until_no_locks,
};
use futures_util::future::try_join_all;
use lockwright::{Client, Guard, LockError, LockInfo};
use support::fence::{Fence, Writer};
use support::server::Server;
use support::time::{eventually, with_timeout, within};
use support::worker::{self, Worker};
use tokio::signal::unix::{SignalKind, signal};
use tokio::time::Instant;

use crate::{MILLI, Result};

/// The test that worker processes re-execute.
pub const WORKER_TEST: &str = "processes::killed_holder_expires_after_its_lease";

/// The lease of a worker that has to expire. A waiter has a third of it to claim a handoff.
const LEASE: Duration = Duration::from_secs(2);

/// The lease of any other client. It outlasts every wait.
const LONG_LEASE: Duration = Duration::from_secs(600);

const KEPT_FOR: Duration = Duration::from_secs(5);

/// A waiter's polling interval, plus scheduling delays on a busy machine.
const RECHECK_ALLOWANCE: Duration = Duration::from_millis(2500);

/// The main loop of a worker process: executes the parent's commands on lock `a`.
async fn run_worker(config: &str) -> Result {
    let (url, fence) = config.split_once(' ').expect("a server URL and a resource port");
    let client = Client::connect(url).await?;
    let (mut commands, mut sigterm, mut held) =
        (worker::commands(), signal(SignalKind::terminate())?, None);
    let cached = client.rw_lock("a").cached();
    worker::report("ready");
    loop {
        let command =
            tokio::select! { command = commands.recv() => command, _ = sigterm.recv() => None };
        let Some(command) = command else { break };
        match &*command {
            "write" => {
                let token = held.as_ref().map_or(0, Guard::token).try_into()?;
                worker::report(&format!(
                    "accepted {}",
                    Writer::to(fence.parse()?).write("a", token)
                ));
            }
            "unlock" => worker::report(&format!(
                "unlocked {:?}",
                held.take().expect("the worker should hold the lock").unlock().await
            )),
            "keep" => worker::report(&format!(
                "kept {:?}",
                held.take().expect("the worker should hold the lock").keep_for(KEPT_FOR).await
            )),
            "enqueue many" => {
                let acquisitions = (0..50)
                    .map(|_| client.fair_lock("a"))
                    .map(async |lock| lock.lock().await.map(drop));
                try_join_all(acquisitions).await?;
                worker::report("served");
            }
            "cache" => {
                cached.get(async { Ok::<_, LockError>(()) }).await?;
                worker::report("acquired");
            }
            kind => {
                let lock = match kind {
                    "read" => client.rw_lock("a").read(),
                    "write lock" => client.rw_lock("a").write(),
                    "permit" => client.semaphore("a", 2),
                    _ => client.lock("a"),
                };
                let guard = lock.lock().await?;
                worker::report("acquired");
                let lost = guard.lost();
                tokio::spawn(async { worker::report(&format!("lost {:?}", lost.await)) });
                held = Some(guard);
            }
        }
    }
    client.close().await;
    Ok(())
}

/// A server, a fenced resource and a client in the test process.
struct Fixture {
    server: Server,
    fence: Fence,
    client: Client,
}

impl Fixture {
    async fn new() -> Result<Self> {
        let server = Server::start();
        let client = Client::connect(server.url()).lease(LONG_LEASE).await?;
        Ok(Self {
            server,
            fence: Fence::start(),
            client,
        })
    }

    async fn worker(&self, command: &str, lease: Duration) -> Worker {
        let url = format!("{}?lease={}s", self.server.url(), lease.as_secs());
        let mut worker = Worker::start(WORKER_TEST, &format!("{url} {}", self.fence.port()));
        worker.wait_for("ready").await;
        worker.send(command);
        worker
    }

    async fn holder(&self, command: &str, lease: Duration) -> Worker {
        let mut worker = self.worker(command, lease).await;
        worker.wait_for("acquired").await;
        worker
    }

    /// Acquires lock `a`, asserting that this succeeds soon after `expiry`, and not before.
    async fn acquire_at(&self, expiry: Instant) -> Result<Guard> {
        let limit = expiry - Instant::now() + RECHECK_ALLOWANCE;
        let guard = within(limit, self.client.lock("a").lock()).await?;
        let early_by = expiry - Instant::now();
        assert!(early_by < 100 * MILLI, "{early_by:?} too early");
        Ok(guard)
    }

    /// Returns the earliest time at which the hold on lock `a` can expire.
    async fn expiry(&self) -> Result<Instant> {
        let (asked_at, locks) = (Instant::now(), self.client.inspect("a").await?);
        let left = |lock: &LockInfo| lock.holders[0].left.expect("a holder should have a lease");
        Ok(asked_at + locks.first().map(left).unwrap_or_default())
    }
}

/// Also the entry point of this module's worker processes.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs Redis"]
async fn killed_holder_expires_after_its_lease() -> Result {
    if let Some(config) = worker::config() {
        return run_worker(&config).await;
    }
    for command in ["lock", "read", "permit", "cache"] {
        let fixture = Fixture::new().await?;
        let mut holder = fixture.holder(command, LEASE).await;
        holder.kill();
        fixture.acquire_at(fixture.expiry().await?).await?.unlock().await?;
        wait_until_no_locks(&fixture.client).await;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs Redis"]
async fn paused_holder_loses_the_lock_and_is_fenced() -> Result {
    let fixture = Fixture::new().await?;
    let mut holder = fixture.holder("lock", LEASE).await;
    holder.send("write");
    assert_eq!(holder.wait_for("accepted").await, "true");
    holder.signal("STOP");
    let next = fixture.acquire_at(fixture.expiry().await?).await?;
    assert_stale_holder_is_fenced(holder, &fixture.fence, next).await?;
    wait_until_no_locks(&fixture.client).await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs Redis"]
async fn killed_waiter_is_skipped() -> Result {
    let fixture = Fixture::new().await?;
    let guard = fixture.client.lock("a").await?;
    let mut dead = fixture.worker("lock", LONG_LEASE).await;
    wait_for_waiters(&fixture.client, "a", 1).await;
    let mut next = fixture.worker("lock", LONG_LEASE).await;
    wait_for_waiters(&fixture.client, "a", 2).await;
    dead.kill();
    eventually("the connection to close", || {
        fixture.server.clients().len() == 2
    })
    .await;
    let before = fixture.client.inspect("a").await?.remove(0);
    guard.unlock().await?;
    // The release itself passes over the dead waiter.
    let after = fixture.client.inspect("a").await?.remove(0);
    assert_ne!(after.holders[0].client, before.holders[0].client);
    assert_eq!(
        after.holders[0].client,
        before.waiters.last().unwrap().client
    );
    next.wait_for("acquired").await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs Redis"]
async fn paused_waiter_blocks_others_for_one_handoff_lease() -> Result {
    let fixture = Fixture::new().await?;
    let guard = fixture.client.lock("a").await?;
    let mut stopped = fixture.worker("lock", LEASE).await;
    wait_for_waiters(&fixture.client, "a", 1).await;
    stopped.signal("STOP");
    let expiry = Instant::now() + LEASE / 3;
    guard.unlock().await?;
    fixture.acquire_at(expiry).await?.unlock().await?;
    stopped.signal("CONT");
    stopped.wait_for("acquired").await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs Redis"]
async fn kept_lock_outlives_its_process() -> Result {
    let fixture = Fixture::new().await?;
    let mut holder = fixture.holder("lock", 2 * LEASE).await;
    let requested_at = Instant::now();
    holder.send("keep");
    assert_eq!(holder.wait_for("kept").await, "Ok(())");
    holder.signal("TERM");
    with_timeout("the exit", async {
        while holder.next_line().await.is_some() {}
    })
    .await;
    let guard = fixture.acquire_at(fixture.expiry().await?).await?;
    assert!(requested_at.elapsed() + 100 * MILLI > KEPT_FOR);
    Ok(guard.unlock().await?)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs Redis"]
async fn graceful_shutdown_releases_immediately() -> Result {
    let fixture = Fixture::new().await?;
    let holder = fixture.holder("lock", LONG_LEASE).await;
    holder.signal("TERM");
    with_timeout("the lock", fixture.client.lock("a").lock())
        .await?
        .unlock()
        .await?;

    Ok(())
}

/// The server evicted the paused waiters. If each had to detect that by polling, recovery would
/// take 1.5 s per waiter.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs Redis"]
async fn resumed_process_requeues_all_waiters() -> Result {
    let fixture = Fixture::new().await?;
    let guard = fixture.client.lock("a").await?;
    let mut stopped = fixture.worker("enqueue many", LEASE).await;
    wait_for_waiters(&fixture.client, "a", 50).await;
    let mut next = fixture.worker("lock", LONG_LEASE).await;
    wait_for_waiters(&fixture.client, "a", 51).await;
    stopped.signal("STOP");
    wait_for_waiters(&fixture.client, "a", 1).await;
    stopped.signal("CONT");
    guard.unlock().await?;
    next.wait_for("acquired").await;
    next.send("unlock");
    stopped.wait_for("served").await;
    Ok(())
}

/// At one handoff lease per waiter, this would exceed the test timeout.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs Redis"]
async fn waiters_of_one_paused_client_are_evicted_together() -> Result {
    let fixture = Fixture::new().await?;
    let guard = fixture.client.lock("a").await?;
    let stopped = fixture.worker("enqueue many", LEASE).await;
    wait_for_waiters(&fixture.client, "a", 50).await;
    stopped.signal("STOP");
    guard.unlock().await?;
    let _guard = with_timeout("the lock", fixture.client.lock("a").lock()).await?;
    assert!(fixture.client.inspect("a").await?[0].waiters.is_empty());
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs Redis"]
async fn paused_waiting_writer_stops_blocking_readers() -> Result {
    let fixture = Fixture::new().await?;
    let _reader = fixture.holder("read", LONG_LEASE).await;
    let stopped = fixture.worker("enqueue many", LEASE).await;
    wait_for_waiters(&fixture.client, "a", 50).await;
    stopped.signal("STOP");
    let _guard = with_timeout("the lock", fixture.client.rw_lock("a").read().lock()).await?;
    assert_eq!(fixture.client.inspect("a").await?[0].holders.len(), 2);
    Ok(())
}
