//! The loop that the guide taught before `spawn_loop`. Programs have copied it.

use super::*;

pub async fn run_jobs(client: Client, pool: PgPool, stop: CancellationToken) {
    let queue = client.fair_lock("deploys");
    loop {
        let acquired = tokio::select! {
            biased;
            () = stop.cancelled() => return,
            acquired = queue.lock() => acquired,
        };
        let pool = pool.clone();
        // In a task, so that a job's panic does not end this loop.
        let turn = tokio::spawn(async move {
            acquired?.transaction(&pool, async |tx| run_oldest(tx).await).await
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
