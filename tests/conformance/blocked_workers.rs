//! Application tasks that block the workers of the client's runtime.
//!
//! Each case builds its own runtimes, on a thread of its own, and runs in real time.

use std::sync::mpsc;
use std::thread;
use std::time::Duration;

use client_support::clients::wait_for_waiters;
use client_support::harness::Backend;
use futures_util::FutureExt;
use futures_util::future::{join_all, try_join_all};
use lockwright::{Client, Guard};
use support::time::{eventually, with_timeout, with_timeout_after};
use tokio::runtime::{Builder, Runtime};
use tokio::sync::oneshot;
use tokio::time::sleep;

use crate::{MILLI, Result, SECOND};

/// Timeouts follow the lease, and a server that shares its commits with other cases replies slowly.
fn lease(url: &str) -> Duration {
    let is_slow = ["postgres", "mysql", "etcd", "zookeeper"]
        .iter()
        .any(|scheme| url.starts_with(scheme));
    if is_slow { 9 * SECOND } else { 4 * SECOND }
}

/// What a task does in the poll in which it then blocks. Each wakes other tasks of the client.
#[derive(Clone, Copy, Debug)]
enum Traffic {
    /// On Redis, a single request goes straight to the driver.
    OneRelease,
    /// On Redis, these go through the batch dispatcher.
    SeveralReleases,
    /// Wakes the watchdog, where a lock can have its own lease.
    AcquireWithShorterLease,
    /// On the memory backend, this wakes the task that dispatches events.
    ForcedRelease,
}

/// Keeps a thread blocked until it is dropped.
struct Blocked(#[expect(dead_code, reason = "dropping it ends the wait")] mpsc::Sender<()>);

/// Blocks the calling thread, and passes the means of unblocking it to `report`.
fn block(report: oneshot::Sender<Blocked>) {
    let (sender, receiver) = mpsc::channel();
    drop(report.send(Blocked(sender)));
    let _ = receiver.recv();
}

fn runtime(workers: usize) -> Result<Runtime> {
    let mut builder = Builder::new_multi_thread();
    Ok(builder.worker_threads(workers).enable_all().build()?)
}

/// Runs each scenario on a thread outside the caller's runtime.
fn run_concurrently<T: Send>(
    inputs: impl IntoIterator<Item = T>,
    scenario: impl Fn(T) -> Result + Sync,
) -> Result {
    thread::scope(|scope| {
        let scenario = &scenario;
        let spawn = |input| scope.spawn(move || scenario(input));
        let threads: Vec<_> = inputs.into_iter().map(spawn).collect();
        threads
            .into_iter()
            .try_for_each(|thread| thread.join().expect("the scenario should not panic"))
    })
}

async fn connect(url: &str) -> Result<Client> {
    Ok(Client::connect(url).lease(lease(url)).await?)
}

async fn send_then_block(
    client: Client,
    traffic: Traffic,
    report: oneshot::Sender<Blocked>,
) -> Result {
    let name = |index| format!("{traffic:?}-{index}");
    let mut guards = try_join_all((0..4).map(|index| client.lock(name(index)).lock())).await?;
    let seen = client.inspect(&name(0)).await?;
    sleep(300 * MILLI).await; // the client's tasks become idle
    let mut request = match traffic {
        Traffic::OneRelease => guards.remove(0).unlock().map(drop).boxed(),
        Traffic::SeveralReleases => join_all(guards.drain(..).map(Guard::unlock)).map(drop).boxed(),
        Traffic::AcquireWithShorterLease => {
            let lock = client.lock(name(4)).lease(3 * SECOND);
            lock.lock().map(drop).boxed()
        }
        Traffic::ForcedRelease => client.force_release(&seen[0]).map(drop).boxed(),
    };
    (&mut request).now_or_never();
    block(report);
    Ok(())
}

pub async fn one_blocked_worker_affects_no_other_task(backend: &Backend) -> Result {
    use Traffic::*;
    let url = backend.url();
    let all = [
        OneRelease,
        SeveralReleases,
        AcquireWithShorterLease,
        ForcedRelease,
    ];
    run_concurrently(all, |traffic| {
        let (application, observer) = (runtime(3)?, runtime(1)?);
        let client = application.block_on(connect(&url))?;
        let (held, free) = (format!("{traffic:?}-held"), format!("{traffic:?}-free"));
        let guard = application.block_on(client.lock(&held).lock())?;
        observer.block_on(async {
            let other = connect(&url).await?;
            let (report, blocked) = oneshot::channel();
            application.spawn(send_then_block(client.clone(), traffic, report));
            let _blocked = with_timeout("the worker to block", blocked).await?;

            let attempt = application.spawn(client.lock(&free).try_lock());
            let unrelated = with_timeout("the attempt", attempt).await??.expect("the lock is free");
            sleep(lease(&url) + SECOND).await;
            assert_eq!(guard.loss_reason(), None, "{traffic:?}");
            assert!(other.lock(&held).try_lock().await?.is_none());

            // Requests and events still flow.
            with_timeout("the release", application.spawn(unrelated.unlock())).await??;
            let blocker = other.lock(&free).await?;
            let waiter = application.spawn(client.lock(&free).lock());
            wait_for_waiters(&other, &free, 1).await;
            blocker.unlock().await?;
            let _guard = with_timeout("the waiter", waiter).await??;
            Ok(())
        })
    })
}

/// A hung leader must be replaced. Work in `with_blocking` is not hung, however busy the workers.
pub async fn blocked_runtime_keeps_locks_only_for_blocking_work(backend: &Backend) -> Result {
    let url = backend.url();
    run_concurrently([1, 2], |workers| {
        let (application, observer) = (runtime(workers)?, runtime(1)?);
        let client = application.block_on(connect(&url))?;
        let name = format!("workers-{workers}");
        let guard = application.block_on(client.lock(&name).lock())?;
        observer.block_on(async {
            let other = connect(&url).await?;
            let (report, working) = oneshot::channel();
            let work = application.spawn(guard.with_blocking(|_| block(report)));
            let working = with_timeout("the work to start", working).await?;
            let blocked = block_workers(&application, workers).await?;
            sleep(lease(&url) + SECOND).await;
            assert!(other.lock(&name).try_lock().await?.is_none());
            drop((working, blocked));
            with_timeout("the work", work).await??;

            let guard =
                with_timeout("the lock", application.spawn(client.lock(&name).lock())).await??;
            let _blocked = block_workers(&application, workers).await?;
            let next = other.lock(&name).lock();
            let _next = with_timeout_after("the lease to expire", lease(&url), next).await?;
            assert!(!guard.is_held());
            Ok(())
        })
    })
}

/// A job that had to queue keeps its lock for as long as one that did not, and no longer.
pub async fn blocked_runtime_gets_one_full_lease_after_a_handoff(backend: &Backend) -> Result {
    let (url, handoff_lease, full_lease) = (backend.url(), 5 * SECOND, 9 * SECOND);
    run_concurrently([1], |workers| {
        let (application, observer) = (runtime(workers)?, runtime(1)?);
        let client = application.block_on(Client::connect(&url).lease(full_lease).into_future())?;
        observer.block_on(async {
            let other = connect(&url).await?;
            let first = other.lock("a").await?;
            let ((report, blocked), (pass_guard, guard)) = (oneshot::channel(), oneshot::channel());
            application.spawn(async move {
                drop(pass_guard.send(client.lock("a").await));
                block(report);
            });
            wait_for_waiters(&other, "a", 1).await;
            first.unlock().await?;
            let _blocked = with_timeout("the worker to block", blocked).await?;
            let guard = guard.await??;
            eventually("the full lease", || guard.remaining() > handoff_lease).await;

            let next = other.lock("a").lock();
            let _next = with_timeout_after("the lease to expire", full_lease, next).await?;
            assert!(!guard.is_held());
            Ok(())
        })
    })
}

/// Whose deadline has to pass while the job blocks its thread.
#[derive(Clone, Copy, Debug)]
enum Deadline {
    Call,
    /// The outer guard has ended, so the lock ends with its re-entry.
    Reentry,
    MultiLock,
    /// The job runs on the blocking pool, and every worker is blocked too.
    Standby,
}

/// Blocks in the same poll in which the deadline starts.
async fn hang(client: Client, deadline: Deadline, report: oneshot::Sender<Blocked>) -> Result {
    let name = format!("{deadline:?}");
    let lock = client.lock(&name).max_hold(SECOND);
    let work = |_| {
        block(report);
        std::future::ready(())
    };
    match deadline {
        Deadline::Call => lock.with(work).await?,
        Deadline::Reentry => {
            let inner = client.lock(&name).call(|_| lock.lock()).await?;
            inner.with(work).await?;
        }
        Deadline::MultiLock => {
            let both = client.lock_all([name, "second".to_owned()]);
            both.max_hold(SECOND).with(work).await?;
        }
        Deadline::Standby => drop(lock.await?.with_blocking(work).await?),
    }
    Ok(())
}

pub async fn max_hold_ends_a_job_that_blocks_its_worker(backend: &Backend) -> Result {
    use Deadline::*;
    let url = backend.url();
    run_concurrently([Call, Reentry, MultiLock, Standby], |deadline| {
        let (application, observer) = (runtime(3)?, runtime(1)?);
        let client = application.block_on(connect(&url))?;
        observer.block_on(async {
            let other = connect(&url).await?;
            // On a machine that stalls, the deadline can pass before the work starts.
            let job = with_timeout("the job to block", async {
                loop {
                    let (report, blocked) = oneshot::channel();
                    application.spawn(hang(client.clone(), deadline, report));
                    if let Ok(blocked) = blocked.await {
                        break blocked;
                    }
                }
            });
            let _job = job.await;
            let blocked_workers = if let Standby = deadline { 3 } else { 0 };
            let _blocked = block_workers(&application, blocked_workers).await?;
            let next = other.lock(format!("{deadline:?}")).lock();
            let next = with_timeout_after("the deadline", 2 * lease(&url), next).await?;
            Ok(next.unlock().await?)
        })
    })
}

async fn block_workers(runtime: &Runtime, count: usize) -> Result<Vec<Blocked>> {
    let mut all = Vec::new();
    for _ in 0..count {
        let (report, blocked) = oneshot::channel();
        runtime.spawn(async { block(report) });
        all.push(with_timeout("the worker to block", blocked).await?);
    }
    Ok(all)
}
