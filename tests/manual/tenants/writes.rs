//! Deposits 1 into an account, in each way that runs a write.

use std::io::{Cursor, Write as _};
use std::time::{Duration, UNIX_EPOCH};

use anyhow::{Ok, ensure};
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use sqlx::{query, query_as};
use tracing::Instrument;

use super::service::{BUFFER_BYTES, Request};
use super::*;

ways!(Write -> () {
    Transaction: transaction,
    Job: job,
    ToCompletion: to_completion,
    GuardToCompletion: guard_to_completion,
    Once: once,
    InTask: in_task,
});

// The layers. Each re-enters the write's lock.

async fn book(lock: &Lock, tx: &mut PgConnection, request: &Request) -> Result<()> {
    lock.call(async |_| {
        let insert = query("INSERT INTO deposit (request) VALUES ($1) ON CONFLICT DO NOTHING");
        if insert.bind(request.number).execute(&mut *tx).await?.rows_affected() == 1 {
            credit(lock, tx, request).await?;
        }
        Ok(())
    })
    .await
}

async fn credit(lock: &Lock, tx: &mut PgConnection, request: &Request) -> Result<()> {
    lock.call(async |_| {
        let update = query("UPDATE account SET balance = balance + 1 WHERE id = $1");
        let changed = update.bind(request.account).execute(tx).await?.rows_affected();
        ensure!(changed == 1, "the deposit has changed {changed} accounts");
        Ok(())
    })
    .await
}

/// A large future.
async fn deposit(lock: &Lock, tx: &mut PgConnection, request: &Request) -> Result<()> {
    let mut receipt = Cursor::new([0; BUFFER_BYTES]);
    book(lock, tx, request).await?;
    request.app.checkpoints.pass(request, tx).await?;
    write!(receipt, "deposit {}", request.number)?;
    tracing::info!(bytes = receipt.position(), "wrote a receipt");
    Ok(())
}

fn key_lock(request: &Request) -> Lock {
    request.app.by_key.write(&request.key())
}

async fn transaction(request: Request) -> Result<()> {
    let key = key_lock(&request);
    key.transaction(&request.app.fenced, async |tx| {
        deposit(&key, tx, &request).await
    })
    .await
}

/// Adds a job to the tenant's fair queue, and takes turns until the queue is empty.
async fn job(request: Request) -> Result<()> {
    const ADD: &str = "INSERT INTO job (request, account) VALUES ($1, $2) ON CONFLICT DO NOTHING";
    const TAKE_OLDEST: &str =
        "DELETE FROM job WHERE request = (SELECT min(request) FROM job) RETURNING request, account";

    let app = &request.app;
    query(ADD).bind(request.number).bind(request.account).execute(&app.pool).await?;
    let queue = app.client.fair_lock(format!("jobs:{}", TENANT.get()));
    loop {
        let turn = queue.lock().await?.transaction(&app.fenced, async |tx| {
            let Some((number, account)) = query_as(TAKE_OLDEST).fetch_optional(&mut **tx).await?
            else {
                return Ok(false);
            };
            let job = Request {
                number,
                account,
                ..request.clone()
            };
            app.by_key.invalidate_everywhere(&job.key()).await?;
            deposit(&queue, tx, &job).await.map(|()| true)
        });
        if !turn.await? {
            return Ok(());
        }
    }
}

/// Another large future, which stands for a write that also calls another service.
async fn charge(request: Request) -> Result<()> {
    let mut reply = Cursor::new([0; BUFFER_BYTES]);
    transaction(request).boxed().await?;
    Ok(reply.write_all(b"charged")?)
}

async fn to_completion(request: Request) -> Result<()> {
    key_lock(&request).call_to_completion(|_| charge(request)).await
}

async fn guard_to_completion(request: Request) -> Result<()> {
    key_lock(&request).await?.call_to_completion(|_| charge(request)).await
}

/// Each request has a later slot than the one before.
async fn once(request: Request) -> Result<()> {
    let schedule = request.app.client.lock(format!("interest:{}", TENANT.get()));
    let slot = UNIX_EPOCH + Duration::from_secs(request.number.try_into()?);
    schedule.call_once(slot, |_| charge(request)).await.map(drop)
}

async fn in_task(request: Request) -> Result<()> {
    tokio::spawn(begin_request(TENANT.get(), charge(request)).in_current_span()).await?
}
