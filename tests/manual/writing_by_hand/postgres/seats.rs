//! A service around the middleware of "Handlers that borrow". It follows that section's list.

use std::time::Duration;

use axum::extract::Path;
use axum::routing::put;
use tokio::net::TcpListener;
use tokio::time::timeout;

use super::*;
use crate::parcel::WORK_LIMIT;
use crate::web_services::deployment::{Host, ROUTE};

async fn book(client: &Client, pool: &Pool, seat: i64, customer: i64) -> Result<StatusCode> {
    let lock = client.lock(format!("seat:{seat}"));
    let guard = match lock.timeout(Duration::from_secs(2)).fail_fast().await {
        Err(error) if error.is_retryable() => return Ok(StatusCode::SERVICE_UNAVAILABLE),
        acquired => acquired?,
    };
    let booking = insert_booking(pool, guard.name(), guard.token(), seat, customer);
    let status = timeout(WORK_LIMIT, booking).await??;
    guard.unlock().await?;
    Ok(status)
}

pub fn log_failure(error: anyhow::Error) -> StatusCode {
    tracing::error!("a write has failed: {error:#}");
    StatusCode::INTERNAL_SERVER_ERROR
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

async fn insert_booking(
    pool: &Pool,
    lock_name: &str,
    token: i64,
    seat: i64,
    customer: i64,
) -> Result<StatusCode> {
    let mut connection = pool.get().await?;
    let transaction = connection.transaction().await?;
    let statements = Statements::read()?;
    transaction.batch_execute(&statements.limits).await?;
    statements.fence(&transaction, lock_name, token).await?;

    let select = "SELECT customer FROM booking WHERE seat = $1";
    match transaction.query_opt(select, &[&seat]).await? {
        Some(row) if row.get::<_, i64>(0) == customer => return Ok(StatusCode::OK),
        Some(_) => return Ok(StatusCode::CONFLICT),
        None => {}
    }
    transaction
        .execute("INSERT INTO booking VALUES ($1, $2)", &[&seat, &customer])
        .await?;
    transaction.commit().await?;
    Ok(StatusCode::OK)
}

pub(super) fn routes(client: Client, pool: Pool) -> Router {
    let handler = async |State((client, pool)): State<(Client, Pool)>,
                         Path((seat, customer)): Path<(i64, i64)>| {
        book(&client, &pool, seat, customer).await.unwrap_or_else(log_failure)
    };
    Router::new().route(ROUTE, put(handler)).with_state((client, pool))
}

pub(super) async fn serve(routes: Router, client: Client) -> Result<Host> {
    Host::start(|listener, stop| serve_with_guards(routes, client, listener, stop)).await
}

pub async fn start(redis_url: &str, database_url: &str) -> Result<Host> {
    let client = Client::connect(redis_url).await?;
    serve(routes(client.clone(), create_pool(database_url)?), client).await
}
