//! The code of `docs/web-services.md`, block for block. Its tests are in the modules below.

mod booking;
mod borrowing;
mod deployment;
mod failing_booking;
mod forms;
mod statuses;

// The guide starts here.

use crate::writing::{Pool, WRITE_LIMIT, fence};
use anyhow::Result;
use axum::extract::{Path, State};
use axum::http::StatusCode;
use axum::{Router, routing::put};
use lockwright::{Client, Held, Lock};
use std::time::Duration;
use tokio::{net::TcpListener, time::timeout};

/// Runs work that changes data under `lock`, for a limited time, and returns the response's status.
async fn write<F>(lock: Lock, work: impl FnOnce(Held) -> F + Send + 'static) -> StatusCode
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

async fn book(
    State((client, pool)): State<(Client, Pool)>,
    Path((seat, customer)): Path<(i64, i64)>,
) -> StatusCode {
    let work = async move |held: Held| {
        insert_booking(&pool, held.name(), held.token(), seat, customer).await
    };
    write(client.lock(format!("seat:{seat}")), work).await
}

async fn insert_booking(
    pool: &Pool,
    lock_name: &str,
    token: i64,
    seat: i64,
    customer: i64,
) -> Result<StatusCode> {
    let mut connection = pool.get().await?;
    let transaction = connection.transaction().await?;
    fence(&transaction, lock_name, token).await?;

    let select = "SELECT customer FROM booking WHERE seat = $1";
    match transaction.query_opt(select, &[&seat]).await? {
        Some(row) if row.get::<_, i64>(0) == customer => return Ok(StatusCode::OK),
        Some(_) => return Ok(StatusCode::CONFLICT),
        None => {}
    }
    let insert = "INSERT INTO booking (seat, customer) VALUES ($1, $2)";
    transaction.execute(insert, &[&seat, &customer]).await?;
    transaction.commit().await?;
    Ok(StatusCode::OK)
}

async fn pay<F>(
    client: &Client,
    order: i64,
    account: i64,
    charge_and_record: impl FnOnce(Held) -> F + Send + 'static,
) -> StatusCode
where
    F: Future<Output = Result<StatusCode>> + Send + 'static,
{
    let locks = client.lock_all([format!("order:{order}"), format!("account:{account}")]);
    write(locks, charge_and_record).await
}

async fn serve(
    redis_url: &str,
    pool: Pool,
    listener: TcpListener,
    stop: impl Future<Output = ()> + Send + 'static,
) -> Result<()> {
    let client = Client::connect(redis_url).lazy()?;
    let router = Router::new()
        .route("/seats/{seat}/{customer}", put(book))
        .with_state((client.clone(), pool));
    let served = axum::serve(listener, router).with_graceful_shutdown(stop).await;
    client.close().await; // only after the last request, because it releases every lock
    Ok(served?)
}

use axum::extract::Request;
use axum::middleware::{Next, from_fn_with_state};
use axum::response::{IntoResponse, Response};
use tokio_util::task::TaskTracker;
use tracing::Instrument;

struct Seats {
    client: Client,
    pool: Pool,
}

impl Seats {
    async fn book(&self, seat: i64, customer: i64) -> Result<StatusCode> {
        let lock = self.client.lock(format!("seat:{seat}"));
        let guard = match lock.timeout(Duration::from_secs(2)).fail_fast().await {
            Err(error) if error.is_retryable() => return Ok(StatusCode::SERVICE_UNAVAILABLE),
            acquired => acquired?,
        };
        let booking = insert_booking(&self.pool, guard.name(), guard.token(), seat, customer);
        let status = timeout(WRITE_LIMIT, booking).await??;
        guard.unlock().await?;
        Ok(status)
    }
}

/// Runs each writing request in a task, which continues if its caller hangs up.
async fn finish_writes(State(tasks): State<TaskTracker>, request: Request, next: Next) -> Response {
    if request.method().is_safe() {
        return next.run(request).await; // GET, HEAD and the like
    }
    let task = tasks.spawn(next.run(request).in_current_span());
    task.await.unwrap_or_else(|panic| log_failure(panic.into()).into_response())
}

async fn serve_with_guards(
    routes: Router,
    client: Client,
    listener: TcpListener,
    stop: impl Future<Output = ()> + Send + 'static,
) -> Result<()> {
    let tasks = TaskTracker::new();
    let router = routes.layer(from_fn_with_state(tasks.clone(), finish_writes));
    let served = axum::serve(listener, router).with_graceful_shutdown(stop).await;
    tasks.close();
    tasks.wait().await; // first, because `close` does not wait for a guard
    client.close().await;
    Ok(served?)
}

#[tokio::test]
async fn write_does_not_start_during_an_outage() -> Result<()> {
    let client = Client::connect("memory://").await?;
    let request = || write(client.lock("seat:7"), async |_| Ok(StatusCode::OK));

    client.faults()?.start_outage();
    assert_eq!(request().await, StatusCode::SERVICE_UNAVAILABLE);
    client.faults()?.end_outage();
    assert_eq!(request().await, StatusCode::OK);
    Ok(())
}
