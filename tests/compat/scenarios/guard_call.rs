// A job under a guard that is already acquired. Included by `rolling_upgrade.rs`, which defines
// `first_build` and `second_build`.

use anyhow::Result;
use support::time::with_timeout;

/// Each build runs a job with `Guard::call`, and the first hands the lock to the second.
pub async fn run(url: &str, namespace: &str) -> Result<()> {
    let first = first_build::Client::connect(url).namespace(namespace).await?;
    let second = second_build::Client::connect(url).namespace(namespace).await?;
    let guard = first.fair_lock("runner").await?;
    let next = tokio::spawn(second.fair_lock("runner").lock());
    let job = guard.call(async |held| {
        wait_for_waiters!(first, "runner", 1).await;
        assert!(!next.is_finished(), "the lock was released before the job");
        anyhow::Ok(held.token())
    });
    let token = job.await?;

    let guard = with_timeout("the handoff", next).await??;
    let job = guard.call(async |held| {
        assert!(held.token() > token, "the token fell");
        assert!(first.fair_lock("runner").try_lock().await?.is_none());
        anyhow::Ok(())
    });
    job.await
}
