//! The code of `docs/fair-queues.md`. Its tests are in the modules below.

mod fleet;
mod pool;
mod queue;
mod running;
mod table;
mod waiters;

use fleet::deploy;

// The guide starts here.

use crate::writing::{Pool, WRITE_LIMIT, fence};
use anyhow::Result;
use lockwright::{Client, Held};
use std::time::Duration;
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;

async fn run_jobs(client: Client, pool: Pool, stop: CancellationToken) {
    let queue = client.fair_lock("deploys");
    loop {
        let acquired = tokio::select! {
            biased;
            () = stop.cancelled() => return,
            acquired = queue.lock() => acquired,
        };
        let pool = pool.clone();
        let work = async move |held| timeout(WRITE_LIMIT, run_oldest(pool, held)).await?;
        // In a task, so that a job's panic does not end this loop.
        let turn = tokio::spawn(async {
            let guard = acquired?;
            guard.call_to_completion(work).await
        });
        match turn.await {
            Ok(Ok(true)) => continue,
            Ok(Ok(false)) => {} // the table is empty
            Ok(Err(error)) => tracing::error!("a turn has failed: {error:#}"),
            Err(panic) => tracing::error!("a job has panicked: {panic}"),
        }
        sleep(Duration::from_secs(1)).await;
    }
}

/// Returns `false` if there is no job.
async fn run_oldest(pool: Pool, held: Held) -> Result<bool> {
    let mut connection = pool.get().await?;
    let transaction = connection.transaction().await?;
    fence(&transaction, held.name(), held.token()).await?;
    let take = "DELETE FROM job WHERE id = (SELECT id FROM job ORDER BY id LIMIT 1 FOR UPDATE)
        RETURNING version";
    let Some(job) = transaction.query_opt(take, &[]).await? else {
        return Ok(false);
    };
    deploy(&transaction, job.get("version")).await?;
    transaction.commit().await?;
    Ok(true)
}
