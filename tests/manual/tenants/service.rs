//! The parts of the service that every request passes through.

use std::collections::HashMap;
use std::time::Duration;

use anyhow::{Context, anyhow};
use axum::Router;
use axum::extract::{self, Path, State};
use axum::http::StatusCode;
use axum::middleware::{Next, from_fn_with_state};
use axum::response::{IntoResponse, Response};
use axum::routing::{get, post};
use lockwright::sql::FencedPool;
use lockwright::{Cache, Cached, Client, LoadError, LockError};
use sqlx::PgPool;
use sqlx::postgres::PgPoolOptions;
use tokio_util::task::TaskTracker;
use tracing::{Instrument, Span, info_span, span};

use super::checkpoints::Checkpoints;
use super::reads::Read;
use super::writes::Write;
use super::*;

pub const TENANTS: [i32; 2] = [1, 2];
/// Both tenants have an account with each of these IDs.
pub const ACCOUNTS: [i64; 4] = [1, 2, 3, 4];

/// Roles belong to the server, and not to one database.
pub const CREATE_ROLE: &str = "CREATE ROLE app LOGIN";
pub const SCHEMA: &str = "
    CREATE DOMAIN tenant AS INT NOT NULL DEFAULT current_setting('app.tenant')::int;
    CREATE TABLE account (tenant tenant, id BIGINT, balance BIGINT NOT NULL, PRIMARY KEY (tenant, id));
    CREATE TABLE deposit (tenant tenant, request BIGINT, PRIMARY KEY (tenant, request));
    CREATE TABLE job (tenant tenant, request BIGINT, account BIGINT, PRIMARY KEY (tenant, request));
    INSERT INTO account SELECT tenant, id, 0 FROM generate_series(1, 2) tenant, generate_series(1, 4) id;

    ALTER TABLE account ENABLE ROW LEVEL SECURITY;
    ALTER TABLE deposit ENABLE ROW LEVEL SECURITY;
    ALTER TABLE job ENABLE ROW LEVEL SECURITY;
    CREATE POLICY own ON account USING (tenant::text = current_setting('app.tenant', true));
    CREATE POLICY own ON deposit USING (tenant::text = current_setting('app.tenant', true));
    CREATE POLICY own ON job USING (tenant::text = current_setting('app.tenant', true));
    GRANT SELECT, INSERT, UPDATE, DELETE ON account, deposit, job, lockwright_fence TO app";

/// The size of the buffer that each load and each write keeps across its queries.
pub const BUFFER_BYTES: usize = 64 * 1024;

pub type AccountKey = TupleKey<(i32, i64)>;

/// What the pool's hooks do for a task that has no tenant. Applications do either.
#[derive(Clone, Copy, PartialEq)]
pub enum WithoutTenant {
    KeepPrevious,
    Clear,
}

/// The state of one host. Its three kinds of cache share each account's lock.
pub struct App {
    pub client: Client,
    pub pool: PgPool,
    pub fenced: FencedPool<PgPool>,
    pub by_key: KeyedCache<AccountKey, String>,
    pub by_text: Cache<String>,
    pub singles: HashMap<(i32, i64), Cached<String>>,
    pub checkpoints: Checkpoints,
    /// Has a token for each handler that is running.
    pub handlers: TaskTracker,
}

/// What a handler knows, apart from the task-local tenant.
#[derive(Clone)]
pub struct Request {
    pub app: Arc<App>,
    pub account: i64,
    /// A retry repeats it, which makes a deposit idempotent.
    pub number: i64,
    pub span: span::Id,
}

impl App {
    pub fn new(
        client: Client,
        database_url: &str,
        hooks: WithoutTenant,
        time_limit: Duration,
    ) -> Result<Self> {
        let pool = PgPoolOptions::new()
            .max_connections(4)
            .after_connect(move |connection, _| Box::pin(run_hook(connection, hooks)))
            .before_acquire(move |connection, _| {
                Box::pin(async move { run_hook(connection, hooks).await.map(|()| true) })
            })
            .connect_lazy(&database_url.replace("postgres@", "app@"))?;
        let cache = || client.cache("account", 100);
        let keys = TENANTS.into_iter().flat_map(|tenant| ACCOUNTS.map(|id| (tenant, id)));
        let single = |key| {
            (
                key,
                client.rw_lock(format!("account:{}", TupleKey(key))).cached(),
            )
        };
        Ok(Self {
            fenced: FencedPool::new(pool.clone()).time_limit(time_limit),
            pool,
            by_key: cache().keyed(),
            by_text: cache(),
            singles: keys.map(single).collect(),
            checkpoints: Checkpoints::default(),
            handlers: TaskTracker::new(),
            client,
        })
    }

    pub fn router(self: Arc<Self>) -> Router {
        Router::new()
            .route("/accounts/{id}/{way}/{number}", get(show))
            .route("/deposits/{id}/{way}/{number}", post(deposit))
            .layer(from_fn_with_state(self.clone(), authenticate))
            .with_state(self)
    }
}

impl Request {
    fn new(app: Arc<App>, account: i64, number: i64) -> Result<Self> {
        let span = Span::current().id().context("the request has no span")?;
        Ok(Self {
            app,
            account,
            number,
            span,
        })
    }

    pub fn key(&self) -> AccountKey {
        TupleKey((TENANT.get(), self.account))
    }
}

async fn run_hook(connection: &mut PgConnection, hooks: WithoutTenant) -> sqlx::Result<()> {
    match (TENANT.try_get(), hooks) {
        (Err(_), WithoutTenant::KeepPrevious) => Ok(()),
        _ => apply_tenant(connection).await,
    }
}

async fn authenticate(
    State(app): State<Arc<App>>,
    request: extract::Request,
    next: Next,
) -> Response {
    let header = request.headers().get("Tenant");
    let Some(tenant) = header.and_then(|value| value.to_str().ok()?.parse().ok()) else {
        return StatusCode::UNAUTHORIZED.into_response();
    };
    let _running = app.handlers.token();
    let span = info_span!("request", tenant, path = request.uri().path());
    begin_request(tenant, next.run(request)).instrument(span).await
}

async fn show(
    State(app): State<Arc<App>>,
    Path((account, way, number)): Path<(i64, String, i64)>,
) -> Result<String, Failed> {
    let way = Read::ALL
        .into_iter()
        .find(|it| format!("{it:?}") == way)
        .context("no such read")?;
    Ok(way.run(Request::new(app, account, number)?).await?)
}

async fn deposit(
    State(app): State<Arc<App>>,
    Path((account, way, number)): Path<(i64, String, i64)>,
) -> Result<(), Failed> {
    let way = Write::ALL
        .into_iter()
        .find(|it| format!("{it:?}") == way)
        .context("no such write")?;
    Ok(way.run(Request::new(app, account, number)?).await?)
}

/// The error for a lock that was only tried. The caller should repeat its request.
pub fn busy() -> anyhow::Error {
    anyhow!(LockError::Unavailable("the lock is held".into()))
}

/// Answers 503 for what a failure can cause, and 500 for the rest, such as a query without a tenant.
struct Failed(anyhow::Error);

impl From<anyhow::Error> for Failed {
    fn from(error: anyhow::Error) -> Self {
        Self(error)
    }
}

impl IntoResponse for Failed {
    fn into_response(self) -> Response {
        let status = match is_temporary(&self.0) {
            true => StatusCode::SERVICE_UNAVAILABLE,
            false => StatusCode::INTERNAL_SERVER_ERROR,
        };
        (status, format!("{:#}", self.0)).into_response()
    }
}

/// Every request is idempotent, so it can also be repeated after a lost lock or an unknown commit.
fn is_temporary(error: &anyhow::Error) -> bool {
    const TIMEOUTS: [&str; 3] = ["57014", "55P03", "25P03"];
    let of_lock = |error: &LockError| !matches!(error, LockError::Refused(_) | LockError::Deadlock);
    match (error.downcast_ref(), error.downcast_ref()) {
        (Some(LoadError::<anyhow::Error>::Load(error)), _) => is_temporary(error),
        (Some(LoadError::Lock(error)), _) => of_lock(error),
        (_, Some(sqlx::Error::Io(_))) => true,
        (_, Some(sqlx::Error::Database(error))) => {
            error.code().is_some_and(|it| TIMEOUTS.contains(&&*it))
        }
        _ => error.downcast_ref().is_some_and(of_lock) || error.is::<tokio::time::error::Elapsed>(),
    }
}
