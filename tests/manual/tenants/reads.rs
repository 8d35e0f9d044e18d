//! Shows an account, in each way that runs a read: under nested locks, or through a cache.

use std::io::{Cursor, Write};
use std::time::{Duration, UNIX_EPOCH};

use anyhow::Ok;
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use lockwright::{CallPath, JobRunner, LockError, Owner, block_on};
use sqlx::{PgPool, query_as};
use tokio::runtime::Handle;
use tokio::sync::mpsc::unbounded_channel;
use tokio::task::spawn_blocking;
use tokio::time::timeout;
use tracing::{Instrument, Span};

use super::service::{BUFFER_BYTES, Request, busy};
use super::*;
use crate::parcel::WORK_LIMIT;

ways!(Read -> String {
    Call: call,
    TryCall: try_call,
    With: with,
    TryWithFor: try_with_for,
    BlockingCall: blocking_call,
    GuardCall: guard_call,
    GuardWith: guard_with,
    GuardRun: guard_run,
    GuardWithBlocking: guard_with_blocking,
    OwnerScope: owner_scope,
    CallPathScope: call_path_scope,
    CallPathSyncScope: call_path_sync_scope,
    KeyedGetWith: keyed_get_with,
    KeyedGet: keyed_get,
    KeyedGetManyWith: keyed_get_many_with,
    Refresh: refresh,
    TextGetWith: text_get_with,
    TextGet: text_get,
    TextGetManyWith: text_get_many_with,
    SingleGetWith: single_get_with,
    SingleGet: single_get,
    LoadWithinCall: load_within_call,
    SpawnLoop: spawn_loop,
    SpawnEvery: spawn_every,
    SpawnAt: spawn_at,
});

/// Names the tenant that the row belongs to, which need not be the one that has asked.
async fn select(pool: &PgPool, id: i64) -> Result<String> {
    let select = query_as("SELECT tenant::int, balance FROM account WHERE id = $1").bind(id);
    let (tenant, balance): (i32, i64) = select.fetch_one(pool).await?;
    Ok(format!("tenant {tenant} has {balance}"))
}

/// A large future.
async fn render(pool: PgPool, id: i64) -> Result<String> {
    let mut page = Cursor::new([0; BUFFER_BYTES]);
    let text = select(&pool, id).await?;
    page.write_all(text.as_bytes())?;
    Ok(str::from_utf8(&page.get_ref()[..text.len()])?.to_owned())
}

fn report_lock(request: &Request) -> Lock {
    request.app.client.lock(format!("report:{}", TENANT.get()))
}

// The layers. Each takes the lock that it needs, whether or not its caller has it.

async fn report(request: &Request) -> Result<String> {
    report_lock(request).call(async |_| statement(request).await).await
}

async fn statement(request: &Request) -> Result<String> {
    let exports = request.app.client.semaphore(format!("exports:{}", TENANT.get()), 4);
    exports.call(async |_| ledger(request).await).await
}

async fn ledger(request: &Request) -> Result<String> {
    let books = request.app.client.rw_lock(format!("books:{}", TENANT.get())).read();
    books.call(async |_| summary(request).await).await
}

async fn summary(request: &Request) -> Result<String> {
    account_lock(request).call(async |_| balance(request).await).await
}

async fn balance(request: &Request) -> Result<String> {
    account_lock(request)
        .call(|_| render(request.app.pool.clone(), request.account))
        .await
}

fn account_lock(request: &Request) -> Lock {
    request.app.client.rw_lock(format!("account:{}", request.key())).read()
}

async fn call(request: Request) -> Result<String> {
    report_lock(&request).call(async |_| report(&request).await).await
}

async fn try_call(request: Request) -> Result<String> {
    report_lock(&request).try_call(|_| report(&request)).await?.ok_or_else(busy)
}

async fn with(request: Request) -> Result<String> {
    report_lock(&request)
        .with(|_| report(&request))
        .await
        .map_err(LockError::from)?
}

async fn try_with_for(request: Request) -> Result<String> {
    let tried = report_lock(&request).try_with_for(WORK_LIMIT, |_| report(&request)).await;
    tried.map_err(LockError::from)?.ok_or_else(busy)?
}

async fn blocking_call(request: Request) -> Result<String> {
    let (tenant, lock) = (TENANT.get(), report_lock(&request));
    let work = move |_| Handle::current().block_on(begin_request(tenant, report(&request)));
    spawn_blocking(move || lock.blocking_call(work)).await?
}

async fn guard_call(request: Request) -> Result<String> {
    report_lock(&request).await?.call(|_| report(&request)).await
}

async fn guard_with(request: Request) -> Result<String> {
    report_lock(&request)
        .await?
        .with(|_| report(&request))
        .await
        .map_err(LockError::from)?
}

async fn guard_run(request: Request) -> Result<String> {
    report_lock(&request).await?.run(report(&request)).await?
}

async fn guard_with_blocking(request: Request) -> Result<String> {
    let guard = report_lock(&request).await?;
    let work = move |_| Handle::current().block_on(report(&request));
    guard.with_blocking(work).await.map_err(LockError::from)?
}

async fn owner_scope(request: Request) -> Result<String> {
    let work = async {
        let _guard = report_lock(&request).await?;
        report(&request).await
    };
    Owner::new().scope(work).await
}

async fn call_path_scope(request: Request) -> Result<String> {
    let lock = report_lock(&request);
    lock.call(async |_| {
        let work = begin_request(TENANT.get(), async move { report(&request).await });
        tokio::spawn(CallPath::current().scope(work)).await?
    })
    .await
}

async fn call_path_sync_scope(request: Request) -> Result<String> {
    let lock = report_lock(&request);
    lock.call(async |_| {
        let (tenant, path) = (TENANT.get(), CallPath::current());
        let work = move || block_on(begin_request(tenant, report(&request)));
        spawn_blocking(move || path.sync_scope(work)).await?
    })
    .await
}

async fn load(request: Request) -> Result<String> {
    let Request { app, account, .. } = &request;
    timeout(WORK_LIMIT, app.checkpoints.pass(&request, &app.pool)).await??;
    render(app.pool.clone(), *account).await
}

async fn keyed_get_with(request: Request) -> Result<String> {
    let key = request.key();
    Ok(request.app.by_key.get_with(&key, || load(request.clone())).await?.to_string())
}

async fn keyed_get(request: Request) -> Result<String> {
    Ok(request.app.by_key.get(&request.key(), load(request.clone())).await?.to_string())
}

async fn keyed_get_many_with(request: Request) -> Result<String> {
    let key = request.key();
    let load_all = |_| {
        let request = request.clone();
        async move { Ok([(key, load(request).await?)]) }
    };
    Ok(request.app.by_key.get_many_with([key], load_all).await?[&key].to_string())
}

/// Each hit starts a refresh, which outlives its request.
async fn refresh(request: Request) -> Result<String> {
    let (key, Request { app, account, .. }) = (request.key(), request);
    let cache = app.by_key.clone().refresh_after(Duration::ZERO);
    Ok(cache.get_with(&key, || render(app.pool.clone(), account)).await?.to_string())
}

async fn text_get_with(request: Request) -> Result<String> {
    let key = request.key().to_string();
    let load = || load(request.clone());
    Ok(request.app.by_text.get_with(&key, load).await?.to_string())
}

async fn text_get(request: Request) -> Result<String> {
    let key = request.key().to_string();
    Ok(request.app.by_text.get(&key, load(request.clone())).await?.to_string())
}

async fn text_get_many_with(request: Request) -> Result<String> {
    let key = request.key().to_string();
    let load_all = |_| {
        let (request, key) = (request.clone(), key.clone());
        async move { Ok([(key, load(request).await?)]) }
    };
    Ok(request.app.by_text.get_many_with([key.clone()], load_all).await?[&key].to_string())
}

async fn single_get_with(request: Request) -> Result<String> {
    let single = &request.app.singles[&request.key().0];
    Ok(single.get_with(|| load(request.clone())).await?.to_string())
}

async fn single_get(request: Request) -> Result<String> {
    let single = &request.app.singles[&request.key().0];
    Ok(single.get(load(request.clone())).await?.to_string())
}

async fn load_within_call(request: Request) -> Result<String> {
    report_lock(&request).call(|_| keyed_get_with(request)).await
}

type Job = Box<dyn Fn() -> BoxFuture<'static, Result<()>> + Send>;

/// Returns the first report of a runner. Its job carries the span into the runner's task.
async fn first_run(
    request: Request,
    start: impl FnOnce(Lock, Job) -> Result<JobRunner, LockError>,
) -> Result<String> {
    let (tenant, span, (sender, mut reports)) =
        (TENANT.get(), Span::current(), unbounded_channel());
    let lock = request.app.client.lock(format!("digest:{tenant}:{}", request.number));
    let job = move || {
        let (request, sender) = (request.clone(), sender.clone());
        let run = async move { Ok(sender.send(report(&request).await)?) };
        run.instrument(span.clone()).boxed()
    };
    let runner = start(lock, Box::new(job))?;
    let report = reports.recv().await.expect("the runner has a sender");
    runner.stop().await;
    report
}

const TICK: Duration = Duration::from_millis(50);

async fn spawn_loop(request: Request) -> Result<String> {
    first_run(request, |lock, job| {
        lock.spawn_loop(TICK, move |_| job().map(|it| it.map(|()| false)))
    })
    .await
}

async fn spawn_every(request: Request) -> Result<String> {
    first_run(request, |lock, job| {
        lock.spawn_every(TICK, move |_, _| job())
    })
    .await
}

async fn spawn_at(request: Request) -> Result<String> {
    let next_second = |after: std::time::SystemTime| {
        let seconds = after.duration_since(UNIX_EPOCH).ok()?.as_secs();
        Some(UNIX_EPOCH + Duration::from_secs(seconds + 1))
    };
    first_run(request, |lock, job| {
        lock.spawn_at(next_second, move |_, _| job())
    })
    .await
}
