//! The page and its JSON API.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::UNIX_EPOCH;

use axum::extract::State;
use axum::http::header::AGE;
use axum::http::{HeaderMap, StatusCode};
use axum::response::{Html, IntoResponse, Response};
use axum::routing::{get, post};
use axum::{Json, Router};
use lockwright::{Client, LockError};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::access;
use super::handoffs::{self, Bucket, HandoffHistory};
use super::jobs::Jobs;
use super::owners::OwnerIds;
use super::poller::Poller;
use super::trend::Trend;
use crate::analysis::{Deadlock, Report};
use crate::batches::{self, Batch};
use crate::caches::{self, Group, Grouped};
use crate::holders::{self, RevokeError};

pub struct AppState {
    pub client: Client,
    pub backend_label: String,
    pub namespace: String,
    pub owner_ids: OwnerIds,
    pub poller: Poller,
    pub handoffs: HandoffHistory,
    pub jobs: Jobs,
    pub read_only: bool,
}

pub fn router(state: AppState) -> Router {
    Router::new()
        .route("/", get(Html(page())))
        .route("/locks", get(|State(state)| list(state, ungrouped)))
        .route("/overview", get(|State(state)| list(state, caches::group)))
        .route("/slots", get(slots))
        .route("/release", post(release))
        .with_state(Arc::new(state))
}

/// Inlines the assets, because separate requests for them would not carry the access token.
fn page() -> String {
    include_str!("assets/index.html")
        .replace("/* style.css */", include_str!("assets/style.css"))
        .replace("/* app.js */", include_str!("assets/app.js"))
}

#[derive(Serialize)]
struct LocksResponse<'a> {
    /// When the snapshot was taken, in milliseconds since the Unix epoch.
    now: u64,
    /// The age of the snapshot in milliseconds.
    age: u64,
    server: String,
    namespace: &'a str,
    read_only: bool,
    #[serde(rename = "past")]
    handoffs: Vec<Bucket>,
    trends: [Trend; 2],
    locks: Vec<&'a Report>,
    /// By ticket.
    owner_ids: BTreeMap<&'a str, String>,
    groups: Vec<Group<'a>>,
    /// Their locks are in `locks` too.
    batches: Vec<Batch<'a>>,
    deadlocks: &'a [Deadlock],
}

fn ungrouped(reports: &[Report]) -> Grouped<'_> {
    Grouped {
        groups: Vec::new(),
        locks: reports.iter().collect(),
    }
}

async fn list(state: Arc<AppState>, group: fn(&[Report]) -> Grouped) -> Result<Response, ApiError> {
    let snapshot = state.poller.snapshot().await.ok_or(ApiError::ScanInProgress)?;
    let (analysis, handoffs) = (snapshot.analysis?, state.handoffs.recent());
    let Grouped { groups, locks } = group(&analysis.reports);
    let since_epoch = snapshot.taken_at.duration_since(UNIX_EPOCH);
    let response = LocksResponse {
        now: since_epoch.unwrap_or_default().as_millis() as u64,
        age: snapshot.taken_at.elapsed().unwrap_or_default().as_millis() as u64,
        server: state.backend_label.clone(),
        namespace: &state.namespace,
        owner_ids: state.owner_ids.by_ticket(&locks),
        read_only: state.read_only,
        trends: handoffs::trends(&handoffs),
        batches: batches::find(&locks),
        handoffs,
        locks,
        groups,
        deadlocks: &analysis.deadlocks,
    };
    Ok(Json(response).into_response())
}

async fn slots(State(state): State<Arc<AppState>>) -> Result<Response, ApiError> {
    let listing = state.jobs.list(&state.client).await?;
    Ok((
        [(AGE, listing.taken_at.elapsed().as_secs())],
        Json(listing.jobs),
    )
        .into_response())
}

#[derive(Deserialize)]
struct ReleaseRequest {
    name: String,
    tickets: Vec<String>,
}

async fn release(
    State(state): State<Arc<AppState>>,
    headers: HeaderMap,
    Json(request): Json<ReleaseRequest>,
) -> Result<Json<Value>, ApiError> {
    if state.read_only {
        return Err(ApiError::ReadOnly);
    }
    if access::is_cross_origin(&headers) {
        return Err(ApiError::CrossOrigin);
    }
    let released = holders::revoke(&state.client, &request.name, &request.tickets).await?;
    Ok(Json(json!({ "released": released })))
}

#[derive(Debug, thiserror::Error)]
enum ApiError {
    #[error("the backend has many keys, and the first scan is still running")]
    ScanInProgress,
    #[error("the dashboard is read-only (use `lockwright release`)")]
    ReadOnly,
    #[error("the Origin header does not match Host (release locks from the dashboard's own page)")]
    CrossOrigin,
    #[error(transparent)]
    Backend(#[from] LockError),
    #[error(transparent)]
    Revoke(#[from] RevokeError),
}

impl IntoResponse for ApiError {
    fn into_response(self) -> Response {
        let status = match self {
            Self::ScanInProgress => StatusCode::SERVICE_UNAVAILABLE,
            Self::ReadOnly | Self::CrossOrigin => StatusCode::FORBIDDEN,
            Self::Backend(_) | Self::Revoke(_) => StatusCode::BAD_GATEWAY,
        };
        let may_have_released = matches!(self, Self::Revoke(RevokeError::Unconfirmed(_)));
        let body = json!({ "error": self.to_string(), "may_have_released": may_have_released });
        (status, Json(body)).into_response()
    }
}
