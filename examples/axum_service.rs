//! An axum service that uses all three locks, with a health check and graceful shutdown.
//!
//! Start several instances against one Redis. The `cli` feature provides axum.
//!
//! ```sh
//! PORT=3000 cargo run --features cli --example axum_service -- --url redis://127.0.0.1
//! curl --json 50 localhost:3000/accounts/anna         # reentrant lock
//! curl -X POST localhost:3000/invoices                # fair lock
//! curl -X PUT --json 80 localhost:3000/prices/boots   # write lock
//! curl localhost:3000/prices/boots                    # cached under a read lock
//! curl localhost:3000/health
//! ```
//!
//! Fenced values stand in for a database.

use std::time::Duration;

use anyhow::{Context, Result};
use axum::extract::{Path, State};
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use axum::routing::{get, post};
use axum::{Json, Router};
use lockwright::{Cache, Client, Held, LoadError, Lock, LockError};
use tokio::net::TcpListener;
use tokio::signal::unix::{SignalKind, signal};

mod support;

/// Bounds the wait for a contended lock, so that requests cannot pile up.
const ACQUIRE_TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Clone)]
struct App {
    client: Client,
    prices: Cache<Option<u64>>,
}

impl App {
    async fn load(&self, key: &str) -> ApiResult<Option<u64>> {
        let value = self.client.fenced(key).get().await?;
        value
            .map(|text| text.parse())
            .transpose()
            .map_err(|_| ApiError::CorruptValue)
    }

    /// Stores a value under the lock's name. The token rejects the write of a stale holder.
    async fn store(&self, held: &Held, value: u64) -> ApiResult<Json<u64>> {
        let row = self.client.fenced(held.name());
        row.set(held.token(), &value.to_string()).await?;
        Ok(Json(value))
    }

    fn account_lock(&self, account: &str) -> Lock {
        self.client
            .lock(format!("account:{account}"))
            .timeout(ACQUIRE_TIMEOUT)
    }

    /// Works whether or not the caller already holds the account's lock.
    async fn balance(&self, account: &str) -> ApiResult<u64> {
        let lock = self.account_lock(account);
        lock.call(|held| async move { Ok(self.load(held.name()).await?.unwrap_or(0)) })
            .await
    }
}

async fn get_balance(State(app): State<App>, Path(account): Path<String>) -> ApiResult<Json<u64>> {
    app.balance(&account).await.map(Json)
}

async fn deposit(
    State(app): State<App>,
    Path(account): Path<String>,
    Json(amount): Json<u32>,
) -> ApiResult<Json<u64>> {
    let lock = app.account_lock(&account);
    lock.call(|held| async move {
        let balance = app.balance(&account).await?; // re-enters the lock
        app.store(&held, balance + u64::from(amount)).await
    })
    .await
}

/// Assigns consecutive invoice numbers in order of arrival, across all instances.
async fn create_invoice(State(app): State<App>) -> ApiResult<Json<u64>> {
    let lock = app.client.fair_lock("invoices").timeout(ACQUIRE_TIMEOUT);
    lock.call(|held| async move {
        let last = app.load(held.name()).await?.unwrap_or(0);
        app.store(&held, last + 1).await
    })
    .await
}

async fn get_price(State(app): State<App>, Path(item): Path<String>) -> ApiResult<Json<u64>> {
    let lookup = app.prices.get_with(&item, || {
        let (app, key) = (app.clone(), format!("prices:{item}"));
        async move { app.load(&key).await }
    });
    let price = tokio::time::timeout(ACQUIRE_TIMEOUT, lookup)
        .await
        .map_err(|_| ApiError::Busy)??;
    price.map(Json).ok_or(ApiError::NotFound)
}

async fn set_price(
    State(app): State<App>,
    Path(item): Path<String>,
    Json(price): Json<u64>,
) -> ApiResult<Json<u64>> {
    let lock = app.prices.write(&item).timeout(ACQUIRE_TIMEOUT);
    // axum drops this handler if its client disconnects, but the lock must outlast the write.
    lock.call_to_completion(|held| async move { app.store(&held, price).await })
        .await
}

async fn health(State(app): State<App>) -> ApiResult<String> {
    let round_trip = app.client.ping().await?;
    Ok(format!("ok ({round_trip:?})"))
}

type ApiResult<T> = Result<T, ApiError>;

#[derive(Clone, Debug, thiserror::Error)]
enum ApiError {
    #[error("not found")]
    NotFound,
    #[error("timed out waiting for a lock")]
    Busy,
    #[error("the stored value is not a number")]
    CorruptValue,
    #[error(transparent)]
    Lock(#[from] LockError),
}

impl From<LoadError<Self>> for ApiError {
    fn from(error: LoadError<Self>) -> Self {
        match error {
            LoadError::Load(shared) => Self::clone(&shared),
            LoadError::Lock(error) => error.into(),
        }
    }
}

impl IntoResponse for ApiError {
    fn into_response(self) -> Response {
        eprintln!("request failed: {self}");
        let status = match self {
            Self::NotFound => StatusCode::NOT_FOUND,
            Self::Busy => StatusCode::SERVICE_UNAVAILABLE,
            Self::Lock(error) if error.is_retryable() => StatusCode::SERVICE_UNAVAILABLE,
            Self::CorruptValue | Self::Lock(_) => StatusCode::INTERNAL_SERVER_ERROR,
        };
        status.into_response()
    }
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
    let client = Client::connect(support::url()).await?;
    let app = App {
        client: client.clone(),
        prices: client.cache("prices", 10_000),
    };
    let router = Router::new()
        .route("/accounts/{account}", get(get_balance).post(deposit))
        .route("/invoices", post(create_invoice))
        .route("/prices/{item}", get(get_price).put(set_price))
        .route("/health", get(health))
        .with_state(app);

    let port = std::env::var("PORT").unwrap_or_else(|_| "3000".into());
    let listener = TcpListener::bind(format!("127.0.0.1:{port}"))
        .await
        .with_context(|| format!("cannot listen on port {port:?} (set PORT)"))?;
    let shutdown = shutdown_signal()?;
    println!("listening on {}", listener.local_addr()?);
    let served = axum::serve(listener, router)
        .with_graceful_shutdown(shutdown)
        .await;

    // Close only after draining: closing releases the locks of requests that are still running.
    client.close().await;
    Ok(served?)
}
