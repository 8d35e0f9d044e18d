//! An axum service that uses all three locks, with a check of its backend and graceful shutdown.
//!
//! Start several instances against one Redis, even before Redis itself: they answer 503 until it
//! appears. The `cli` feature provides axum.
//!
//! ```sh
//! PORT=3000 cargo run --features cli --example axum_service -- --url redis://127.0.0.1
//! curl --json 50 localhost:3000/accounts/anna         # reentrant lock
//! curl -X POST localhost:3000/invoices                # fair lock
//! curl -X PUT --json 80 localhost:3000/prices/boots   # write lock
//! curl localhost:3000/prices/boots                    # cached under a read lock
//! curl localhost:3000/backend                         # for alerts, not for readiness
//! cargo test --features cli --example axum_service    # the failure branches, without Redis
//! ```
//!
//! Fenced values stand in for a database. To keep them on another server than the locks, set
//! `STORE_URL`, for example to `postgres://postgres@127.0.0.1/postgres` with the `postgres` feature.
//! They check the token only in the write. With SQL, fence before the read, as `leader.rs` does.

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
use tokio::time::timeout;

mod support;

/// Bounds the wait for a contended lock, so that requests cannot pile up. `fail_fast` does the same
/// for an outage.
const ACQUIRE_TIMEOUT: Duration = Duration::from_secs(10);

/// Ends a write that hangs, which would otherwise keep its lock. It may still be applied.
const WRITE_LIMIT: Duration = Duration::from_secs(8);

/// If an instance dies during a write, nobody can read that price until this lease ends.
/// Redlock, etcd and ZooKeeper have no lease per lock, so there, shorten the client's instead.
const WRITE_LEASE: Duration = Duration::from_secs(6);

#[derive(Clone)]
struct App {
    client: Client,
    database: Client,
    prices: Cache<Option<u64>>,
}

impl App {
    fn new(client: &Client) -> Self {
        Self {
            client: client.clone(),
            database: client.clone(),
            prices: client.cache("prices", 10_000),
        }
    }

    async fn load(&self, key: &str) -> ApiResult<Option<u64>> {
        parse(self.database.fenced(key).peek().await?)
    }

    /// Reads the value under the lock's name, and stores the token, so that no stale holder can write afterwards.
    async fn load_for_update(&self, held: &Held) -> ApiResult<Option<u64>> {
        parse(self.database.fenced(held.name()).get(held.token()).await?)
    }

    /// Stores a value under the lock's name, unless a later holder has stored its token.
    async fn store(&self, held: &Held, value: u64) -> ApiResult<Json<u64>> {
        let row = self.database.fenced(held.name());
        row.set(held.token(), &value.to_string()).await?;
        Ok(Json(value))
    }

    fn account_lock(&self, account: &str) -> Lock {
        self.client
            .lock(format!("account:{account}"))
            .timeout(ACQUIRE_TIMEOUT)
            .fail_fast()
    }

    /// Works whether or not the caller already holds the account's lock.
    async fn balance(&self, account: &str) -> ApiResult<u64> {
        let lock = self.account_lock(account);
        lock.call(async |held| Ok(self.load(held.name()).await?.unwrap_or(0))).await
    }
}

fn parse(value: Option<String>) -> ApiResult<Option<u64>> {
    value.map(|text| text.parse()).transpose().map_err(|_| ApiError::CorruptValue)
}

/// Runs a write under `lock`. axum drops a handler whose client disconnects, so the write has to
/// outlast its handler, and log its own failure.
async fn write<F>(lock: Lock, work: impl FnOnce(Held) -> F + Send + 'static) -> ApiResult<Json<u64>>
where
    F: Future<Output = ApiResult<Json<u64>>> + Send + 'static,
{
    let guard = lock.await?; // after an error here, the write has not started
    let logged = async move |held| {
        let result = timeout(WRITE_LIMIT, work(held)).await.unwrap_or(Err(ApiError::TooSlow));
        Ok(result.map_err(log_failure))
    };
    guard.call_to_completion(logged).await.map_err(log_failure)?
}

fn log_failure(error: ApiError) -> ApiError {
    eprintln!("a write has failed: {error}");
    ApiError::Write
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
    write(lock, async move |held| {
        // `balance` stores no token, so fence before it reads.
        app.load_for_update(&held).await?;
        // This re-enters the lock, which fails after a loss. So it must come before the write.
        let balance = app.balance(&account).await?;
        app.store(&held, balance + u64::from(amount)).await
    })
    .await
}

/// Assigns consecutive invoice numbers in order of arrival, across all instances.
async fn create_invoice(State(app): State<App>) -> ApiResult<Json<u64>> {
    let lock = app.client.fair_lock("invoices").timeout(ACQUIRE_TIMEOUT).fail_fast();
    write(lock, async move |held| {
        let last = app.load_for_update(&held).await?.unwrap_or(0);
        app.store(&held, last + 1).await
    })
    .await
}

async fn get_price(State(app): State<App>, Path(item): Path<String>) -> ApiResult<Json<u64>> {
    let lookup = app.prices.get_with(&item, || {
        let (app, key) = (app.clone(), format!("prices:{item}"));
        async move { app.load(&key).await }
    });
    let price = timeout(ACQUIRE_TIMEOUT, lookup).await.map_err(|_| ApiError::Busy)??;
    price.map(Json).ok_or(ApiError::NotFound)
}

async fn set_price(
    State(app): State<App>,
    Path(item): Path<String>,
    Json(price): Json<u64>,
) -> ApiResult<Json<u64>> {
    let lock = app.prices.write(&item).lease(WRITE_LEASE).timeout(ACQUIRE_TIMEOUT).fail_fast();
    write(lock, async move |held| app.store(&held, price).await).await
}

/// Alert on this, but keep it out of readiness and liveness checks: during an outage, it fails in
/// every instance at once.
async fn check_backend(State(app): State<App>) -> ApiResult<String> {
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
    #[error("the write has reached its time limit")]
    TooSlow,
    #[error("the write may have been applied")]
    Write,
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

/// 503 means that nothing was written, so the caller can retry. After 500, it has to check first.
impl IntoResponse for ApiError {
    fn into_response(self) -> Response {
        eprintln!("request failed: {self}");
        let status = match self {
            Self::NotFound => StatusCode::NOT_FOUND,
            Self::Busy => StatusCode::SERVICE_UNAVAILABLE,
            Self::Lock(error) if error.is_retryable() => StatusCode::SERVICE_UNAVAILABLE,
            Self::CorruptValue | Self::TooSlow | Self::Write | Self::Lock(_) => {
                StatusCode::INTERNAL_SERVER_ERROR
            }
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
    let client = Client::connect(support::url()).lazy()?;
    let mut app = App::new(&client);
    if let Ok(url) = std::env::var("STORE_URL") {
        app.database = Client::connect(url).namespace(support::NAMESPACE).lazy()?;
    }
    let router = Router::new()
        .route("/accounts/{account}", get(get_balance).post(deposit))
        .route("/invoices", post(create_invoice))
        .route("/prices/{item}", get(get_price).put(set_price))
        .route("/backend", get(check_backend))
        .with_state(app);

    let port = std::env::var("PORT").unwrap_or_else(|_| "3000".into());
    let listener = TcpListener::bind(format!("127.0.0.1:{port}"))
        .await
        .with_context(|| format!("cannot listen on port {port:?} (set PORT)"))?;
    let shutdown = shutdown_signal()?;
    println!("listening on {}", listener.local_addr()?);
    let served = axum::serve(listener, router).with_graceful_shutdown(shutdown).await;

    // Close only after draining: closing releases the locks of requests that are still running.
    client.close().await;
    Ok(served?)
}

#[cfg(test)]
mod tests {
    use super::*;

    async fn connect(url: &str) -> Result<App> {
        Ok(App::new(&Client::connect(url).await?))
    }

    async fn deposit_status(app: &App) -> StatusCode {
        let response = deposit(State(app.clone()), Path("anna".into()), Json(50)).await;
        response.into_response().status()
    }

    async fn backend_status(app: &App) -> StatusCode {
        check_backend(State(app.clone())).await.into_response().status()
    }

    #[tokio::test(start_paused = true)]
    async fn answers_503_during_an_outage_and_recovers() -> Result<()> {
        let app = connect("memory://").await?;
        let faults = app.client.faults()?;

        faults.start_outage();
        assert_eq!(backend_status(&app).await, 503);
        let started = tokio::time::Instant::now();
        assert_eq!(deposit_status(&app).await, 503);
        let invoice = create_invoice(State(app.clone())).await;
        assert_eq!(invoice.into_response().status(), 503);
        let write = set_price(State(app.clone()), Path("boots".into()), Json(80)).await;
        assert_eq!(write.into_response().status(), 503);
        assert_eq!(started.elapsed(), Duration::ZERO); // virtual time
        let price = get_price(State(app.clone()), Path("boots".into())).await;
        assert_eq!(price.into_response().status(), 503);

        faults.end_outage();
        assert_eq!(backend_status(&app).await, 200);
        assert_eq!(deposit_status(&app).await, 200);
        assert_eq!(app.balance("anna").await?, 50);
        Ok(())
    }

    #[tokio::test(start_paused = true)]
    async fn answers_503_while_another_instance_holds_the_lock() -> Result<()> {
        let app = connect("memory://busy").await?;
        let other = connect("memory://busy").await?;
        let _guard = other.account_lock("anna").await?;
        assert_eq!(deposit_status(&app).await, 503);
        Ok(())
    }

    /// The deposit may have been stored, so the caller must not simply retry.
    #[tokio::test(start_paused = true)]
    async fn answers_500_if_the_lock_is_lost() -> Result<()> {
        let app = connect("memory://").await?;
        let faults = app.client.faults()?;
        let lose_lock = async {
            while !faults.lose_lock("account:anna") {
                tokio::task::yield_now().await;
            }
        };
        let (status, ()) = tokio::join!(biased; deposit_status(&app), lose_lock);
        assert_eq!(status, 500);
        assert_eq!(deposit_status(&app).await, 200);
        Ok(())
    }

    #[tokio::test(start_paused = true)]
    async fn answers_500_if_a_write_gets_no_reply() -> Result<()> {
        let mut app = connect("memory://").await?;
        app.database = Client::connect("memory://").await?;
        app.database.faults()?.start_outage();
        let write = set_price(State(app), Path("boots".into()), Json(80)).await;
        assert_eq!(write.into_response().status(), 500);
        Ok(())
    }

    #[tokio::test(start_paused = true)]
    async fn finishes_a_write_whose_caller_hangs_up() -> Result<()> {
        let mut app = connect("memory://").await?;
        app.database = Client::connect("memory://").await?;
        let database = app.database.faults()?;

        database.start_outage();
        let requests =
            async { tokio::join!(deposit_status(&app), create_invoice(State(app.clone()))) };
        assert!(timeout(Duration::from_secs(1), requests).await.is_err());
        database.end_outage();

        assert_eq!(app.balance("anna").await?, 50);
        assert_eq!(*create_invoice(State(app)).await?, 2);
        Ok(())
    }

    #[tokio::test(start_paused = true)]
    async fn answers_500_and_releases_the_lock_if_a_write_hangs() -> Result<()> {
        let app = connect("memory://").await?;
        let hung = write(app.account_lock("anna"), |_| std::future::pending());
        assert_eq!(
            timeout(2 * WRITE_LIMIT, hung).await?.into_response().status(),
            500
        );
        assert_eq!(deposit_status(&app).await, 200);
        Ok(())
    }

    #[tokio::test(start_paused = true)]
    async fn releases_the_lock_if_a_write_panics() -> Result<()> {
        let app = connect("memory://").await?;
        let request = tokio::spawn(write(app.account_lock("anna"), async |_| panic!("a bug")));
        assert!(request.await.is_err_and(|error| error.is_panic()));
        assert_eq!(deposit_status(&app).await, 200);
        Ok(())
    }

    #[tokio::test(start_paused = true)]
    async fn takes_over_from_a_silent_instance_after_its_lease() -> Result<()> {
        let app = connect("memory://silent").await?;
        let silent = connect("memory://silent").await?;
        let guard = silent.account_lock("anna").await?;
        silent.client.faults()?.start_outage();
        assert_eq!(deposit_status(&app).await, 503);
        guard.lost().await;
        assert_eq!(deposit_status(&app).await, 200);
        Ok(())
    }

    #[tokio::test(start_paused = true)]
    async fn answers_500_for_a_corrupt_value() -> Result<()> {
        let app = connect("memory://").await?;
        app.client.fenced("account:anna").set(1, "fifty").await?;
        assert_eq!(deposit_status(&app).await, 500);
        Ok(())
    }
}
