//! The guide's service over HTTP, on Redis and PostgreSQL. Each test stops a booking in its `COMMIT`.

use support::time::with_timeout;

use super::deployment::{Deployment, Handlers, answer, hang_up, send, status};
use super::*;

/// Declares the tests `<check>::transaction` and `<check>::borrowing` for an `async fn(Handlers)`.
macro_rules! with_both_forms {
    ($check:ident) => {
        mod $check {
            #[tokio::test]
            #[ignore = "needs Redis and PostgreSQL"]
            async fn transaction() -> anyhow::Result<()> {
                super::$check(super::Handlers::Transaction).await
            }

            #[tokio::test]
            #[ignore = "needs Redis and PostgreSQL"]
            async fn borrowing() -> anyhow::Result<()> {
                super::$check(super::Handlers::Borrowing).await
            }
        }
    };
}

with_both_forms!(lock_outlasts_a_caller_that_hangs_up_during_the_commit);
async fn lock_outlasts_a_caller_that_hangs_up_during_the_commit(handlers: Handlers) -> Result<()> {
    let deployment = Deployment::start().await?;
    let (first, second) = (
        deployment.host(handlers).await?,
        deployment.host(handlers).await?,
    );
    hang_up(deployment.start_booking(&first, 1).await?).await?;

    assert_eq!(status(&mut send(second.port, 2).await?).await?, 503);
    deployment.resume_commits().await?;
    assert_eq!(answer(second.port, 2).await?, 409);
    assert_eq!(answer(second.port, 1).await?, 200);
    assert_eq!(deployment.customers().await?, [1]);
    Ok(())
}

with_both_forms!(fence_stops_the_second_holder_after_a_restart_of_redis);
async fn fence_stops_the_second_holder_after_a_restart_of_redis(handlers: Handlers) -> Result<()> {
    let mut deployment = Deployment::start().await?;
    let (first, second) = (
        deployment.host(handlers).await?,
        deployment.host(handlers).await?,
    );
    let mut request = deployment.start_booking(&first, 1).await?;
    deployment.servers.redis.lose_locks();

    let overlap = async {
        deployment.servers.until_blocked(2).await?;
        deployment.resume_commits().await
    };
    let (refusal, ()) = tokio::try_join!(answer(second.port, 2), overlap)?;
    assert_eq!(deployment.customers().await?, [1]);
    assert_eq!(refusal, 409);
    // 200 if the first host has yet to reconnect, and so does not know of the loss.
    assert!([200, 500].contains(&status(&mut request).await?));
    assert_eq!(answer(first.port, 1).await?, 200);
    Ok(())
}

with_both_forms!(stopping_waits_for_a_write_whose_caller_has_hung_up);
async fn stopping_waits_for_a_write_whose_caller_has_hung_up(handlers: Handlers) -> Result<()> {
    let deployment = Deployment::start().await?;
    let (first, second) = (
        deployment.host(handlers).await?,
        deployment.host(handlers).await?,
    );
    hang_up(deployment.start_booking(&first, 1).await?).await?;
    drop(first.stop);

    assert_eq!(status(&mut send(second.port, 2).await?).await?, 503);
    assert!(!first.served.is_finished());
    deployment.resume_commits().await?;
    with_timeout("the host to stop", first.served).await??;
    assert_eq!(deployment.customers().await?, [1]);
    Ok(())
}
