//! The manual's functions that no other module has a copy of.

use std::time::{Duration, SystemTime};

use anyhow::Result;
use http::StatusCode;
use lockwright::{Client, Held, Lock, RwLock};
use tokio::time::timeout;

use super::invoices::Invoices;
use crate::Job;

pub async fn write<F>(lock: Lock, work: impl FnOnce(Held) -> F + Send + 'static) -> StatusCode
where
    F: Future<Output = Result<StatusCode>> + Send + 'static,
{
    let guard = match lock.timeout(Duration::from_secs(2)).fail_fast().await {
        Ok(guard) => guard,
        Err(error) if error.is_retryable() => return StatusCode::SERVICE_UNAVAILABLE,
        Err(error) => return log_failure(error.into()),
    };
    let limited = async move |held| timeout(WRITE_LIMIT, work(held)).await?;
    let logged = async move |held| Ok(limited(held).await.unwrap_or_else(log_failure));
    guard.call_to_completion(logged).await.unwrap_or_else(log_failure)
}

fn log_failure(error: anyhow::Error) -> StatusCode {
    tracing::error!("a write has failed: {error:#}");
    StatusCode::INTERNAL_SERVER_ERROR
}

pub async fn run_in_turn(client: &Client, id: u64, limit: Duration, job: impl Job) -> Result<()> {
    client
        .fair_lock("jobs")
        .label(format!("job {id}"))
        .call_to_completion(async move |_held| timeout(limit, job).await?)
        .await
}

pub async fn run_in_pool<F>(
    client: &Client,
    id: u64,
    limit: Duration,
    job: impl FnOnce(Held) -> F + Send + 'static,
) -> Result<()>
where
    F: Future<Output = Result<()>> + Send + 'static,
{
    let parcel = client.lock(format!("parcel:{id}"));
    let workers = client.semaphore("workers", 4).fair();
    let limited = async move |held| timeout(limit, job(held)).await?;

    // Lock the parcel first, so that a second job for it waits without occupying a worker.
    let guard = parcel.lock().await?;
    guard
        .call(async |_| {
            // Then wait for a worker.
            let worker = workers.lock().await?;
            // Re-enter the parcel's lock, so that the job receives its name and token.
            worker.call(|_| parcel.call_to_completion(limited)).await
        })
        .await
}

pub async fn update_config(
    client: &Client,
    save: impl Job,
    load: impl Future<Output = Result<String>>,
) -> Result<String> {
    let config = client.rw_lock("config");
    config.write().call_to_completion(|_| save).await?;
    config.read().call(|_| load).await
}

pub async fn purge_sessions(client: &Client, job: impl Job) -> Result<()> {
    match client.lock("purge-sessions").try_lock().await? {
        Some(guard) => guard.call_to_completion(|_| job).await?,
        None => println!("already running"),
    }
    Ok(())
}

pub async fn hourly(client: &Client, job: impl Job) -> Result<()> {
    let (lock, slot) = (
        client.lock("invoices"),
        current_slot(Duration::from_secs(3600))?,
    );
    if lock.call_to_completion(|_| lock.call_once(slot, |_| job)).await?.is_none() {
        println!("already done");
    }
    Ok(())
}

pub async fn send_unsent(lock: &Lock, invoices: &Invoices) -> Result<()> {
    for id in invoices.unsent().await? {
        lock.call_to_completion(|_| invoices.clone().send_and_mark(id)).await?;
    }
    Ok(())
}

pub async fn on_schedule(lock: Lock, slot: SystemTime, invoices: &Invoices) -> Result<()> {
    lock.call_once(slot, |_| send_unsent(&lock, invoices)).await.map(drop)
}

pub async fn in_queue(queue: Lock, invoices: &Invoices) -> Result<()> {
    queue.call(|_| send_unsent(&queue, invoices)).await
}

pub async fn in_pool(pool: Lock, own: Lock, invoices: &Invoices) -> Result<()> {
    own.call(|_| pool.call(|_| send_unsent(&own, invoices))).await
}

pub async fn export(client: &Client, tenant: u32, job: impl Job) -> Result<()> {
    let admission = Lock::all([
        client.semaphore(format!("tenant:{tenant}"), 2),
        client.semaphore("workers", 8),
        client.rw_lock("config").read(),
    ]);
    admission.call_to_completion(|_| job).await
}

pub async fn run_for(client: &Client, tenant: u32, job: impl Job) -> Result<()> {
    let (own, shared) = (
        client.fair_lock(format!("tenant:{tenant}")),
        client.fair_lock("jobs"),
    );
    own.call(|_| shared.call_to_completion(|_| job)).await
}

pub async fn count_down(latch: &RwLock, decrement: impl Job) -> Result<()> {
    latch.write().call_to_completion(|_| decrement).await
}

// End of the copies.

/// Replaces the guide's limit, so that a write can outlast a lease.
const WRITE_LIMIT: Duration = super::SCENARIO_LIMIT;

/// Replaces the library's function, so that a test may run across the full hour.
fn current_slot(_period: Duration) -> Result<SystemTime> {
    Ok(super::forms::slot())
}
