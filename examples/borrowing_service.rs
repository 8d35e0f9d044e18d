//! A service that was written for `SET NX`: it borrows `&self`, and holds a guard from a lock trait
//! of its own. One middleware keeps that guard alive when a caller hangs up. Its transaction is
//! written by hand, with PostgreSQL's statements from `docs/transaction-reference.md`, and has a
//! connection of its own. `docs/writing-by-hand.md` explains the middleware.
//!
//! It creates the tables `example_booking` and `example_booking_fence`. Start one instance first,
//! and then any number of others.
//!
//! ```sh
//! export DATABASE_URL=postgres://postgres@127.0.0.1/postgres
//! PORT=3000 cargo run --features cli,postgres --example borrowing_service -- --url redis://127.0.0.1
//! curl -i -X PUT localhost:3000/seats/7/1   # books seat 7 for customer 1
//! curl -i -X PUT localhost:3000/seats/7/2   # 409
//! ```
//!
//! A timeout layer must wrap the middleware, because inside the task it drops the guard. Add it
//! later with `Router::layer`, or earlier in a `ServiceBuilder`, and move any that the routes
//! already have. A layer that sets a task-local value belongs with the routes, so that it runs
//! inside the task.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use async_trait::async_trait;
use axum::Router;
use axum::extract::{Path, Request, State};
use axum::http::StatusCode;
use axum::middleware::{Next, from_fn_with_state};
use axum::response::{IntoResponse, Response};
use axum::routing::put;
use lockwright::{Client, Guard};
use tokio::net::TcpListener;
use tokio::signal::unix::{SignalKind, signal};
use tokio::time::timeout;
use tokio_postgres::{Client as Connection, NoTls};
use tokio_util::task::TaskTracker;
use tracing::Instrument;

mod support;

const SCHEMA: &str = "
    CREATE TABLE IF NOT EXISTS example_booking (seat BIGINT NOT NULL, customer BIGINT NOT NULL);
    CREATE TABLE IF NOT EXISTS example_booking_fence (seat BIGINT PRIMARY KEY, token BIGINT NOT NULL)";
/// Without the second limit, a host that goes silent keeps its fence's row locked for hours.
const SET_LIMITS: &str = "SET LOCAL statement_timeout = '5s';
    SET LOCAL idle_in_transaction_session_timeout = '10s'";
const FENCE: &str = "
    INSERT INTO example_booking_fence AS fence VALUES ($1, $2)
    ON CONFLICT (seat) DO UPDATE SET token = $2 WHERE fence.token <= $2";
const SELECT_CUSTOMER: &str = "SELECT customer FROM example_booking WHERE seat = $1";
const INSERT_BOOKING: &str = "INSERT INTO example_booking VALUES ($1, $2)";

/// A request whose caller has hung up keeps waiting for its lock, so that wait needs a limit.
const ACQUIRE_TIMEOUT: Duration = Duration::from_secs(2);
/// Ends a write whose database has gone silent, which `statement_timeout` cannot.
const WRITE_LIMIT: Duration = Duration::from_secs(8);

/// The service's own interface, which `SET NX` used to implement.
#[async_trait]
trait Locks: Send + Sync {
    /// Returns `None` if the caller should try again later.
    async fn acquire(&self, name: &str) -> Result<Option<Box<dyn LockGuard>>>;
}

#[async_trait]
trait LockGuard: Send + Sync {
    /// The only addition to these traits. A guard can be lost unnoticed, so writes are fenced.
    fn fencing_token(&self) -> i64;
    async fn release(self: Box<Self>) -> Result<()>;
}

#[async_trait]
impl Locks for Client {
    async fn acquire(&self, name: &str) -> Result<Option<Box<dyn LockGuard>>> {
        match self.lock(name).timeout(ACQUIRE_TIMEOUT).fail_fast().await {
            Ok(guard) => Ok(Some(Box::new(guard))),
            Err(error) if error.is_retryable() => Ok(None),
            Err(error) => Err(error.into()),
        }
    }
}

#[async_trait]
impl LockGuard for Guard {
    fn fencing_token(&self) -> i64 {
        self.token()
    }

    async fn release(self: Box<Self>) -> Result<()> {
        Ok(self.unlock().await?)
    }
}

struct Seats {
    locks: Box<dyn Locks>,
    database_url: String,
}

impl Seats {
    async fn book(&self, seat: i64, customer: i64) -> Result<StatusCode> {
        let Some(guard) = self.locks.acquire(&format!("seat:{seat}")).await? else {
            return Ok(StatusCode::SERVICE_UNAVAILABLE);
        };
        let booking = self.insert(guard.fencing_token(), seat, customer);
        let status = timeout(WRITE_LIMIT, booking).await??;
        guard.release().await?;
        Ok(status)
    }

    async fn insert(&self, token: i64, seat: i64, customer: i64) -> Result<StatusCode> {
        let mut connection = connect(&self.database_url).await?;
        let transaction = connection.transaction().await?;
        transaction.batch_execute(SET_LIMITS).await?;
        let fenced = transaction.execute(FENCE, &[&seat, &token]).await?;
        ensure!(fenced == 1, "a later holder of seat {seat} has written");

        match transaction.query_opt(SELECT_CUSTOMER, &[&seat]).await? {
            Some(row) if row.get::<_, i64>(0) == customer => return Ok(StatusCode::OK),
            Some(_) => return Ok(StatusCode::CONFLICT),
            None => {}
        }
        transaction.execute(INSERT_BOOKING, &[&seat, &customer]).await?;
        transaction.commit().await?;
        Ok(StatusCode::OK)
    }
}

async fn book(
    State(seats): State<Arc<Seats>>,
    Path((seat, customer)): Path<(i64, i64)>,
) -> StatusCode {
    seats.book(seat, customer).await.unwrap_or_else(log_failure)
}

fn log_failure(error: anyhow::Error) -> StatusCode {
    eprintln!("a write has failed: {error:#}");
    StatusCode::INTERNAL_SERVER_ERROR
}

/// Runs each writing request in a task, which continues if its caller hangs up.
async fn finish_writes(State(tasks): State<TaskTracker>, request: Request, next: Next) -> Response {
    if request.method().is_safe() {
        return next.run(request).await; // GET, HEAD and the like
    }
    let task = tasks.spawn(next.run(request).in_current_span());
    task.await.unwrap_or_else(|panic| log_failure(panic.into()).into_response())
}

async fn connect(database_url: &str) -> Result<Connection> {
    let (connection, driver) = tokio_postgres::connect(database_url, NoTls).await?;
    tokio::spawn(driver);
    Ok(connection)
}

/// Installs the signal handlers, and returns a future that completes on SIGINT or SIGTERM.
fn shutdown_signal() -> Result<impl Future<Output = ()>> {
    let mut interrupt = signal(SignalKind::interrupt())?;
    let mut terminate = signal(SignalKind::terminate())?;
    Ok(async move {
        tokio::select! {
            _ = interrupt.recv() => {}
            _ = terminate.recv() => {}
        }
        println!("draining requests");
    })
}

#[tokio::main]
async fn main() -> Result<()> {
    let database_url = std::env::var("DATABASE_URL").context("set DATABASE_URL")?;
    connect(&database_url).await?.batch_execute(SCHEMA).await?;
    let client = Client::connect(support::url()).lazy()?;
    let seats = Seats {
        locks: Box::new(client.clone()),
        database_url,
    };
    let tasks = TaskTracker::new();
    // A timeout layer must wrap this one. Within the task, it would drop the guard.
    let router = Router::new()
        .route("/seats/{seat}/{customer}", put(book))
        .layer(from_fn_with_state(tasks.clone(), finish_writes))
        .with_state(Arc::new(seats));

    let port = std::env::var("PORT").unwrap_or_else(|_| "3000".into());
    let listener = TcpListener::bind(format!("127.0.0.1:{port}"))
        .await
        .with_context(|| format!("cannot listen on port {port:?} (set PORT)"))?;
    let shutdown = shutdown_signal()?;
    println!("listening on {}", listener.local_addr()?);
    let served = axum::serve(listener, router).with_graceful_shutdown(shutdown).await;

    tasks.close();
    tasks.wait().await; // first, because `close` does not wait for a guard
    client.close().await;
    Ok(served?)
}
