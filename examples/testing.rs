//! Testing code that uses locks, with the memory backend and tokio's paused clock.
//!
//! `cargo test --example testing`

use std::time::Duration;

use anyhow::Result;
use lockwright::{Client, LockError};

const HOUR: Duration = Duration::from_secs(60 * 60);

/// The code under test: runs a job unless it is already running, and cancels it after an hour.
async fn nightly_report(client: &Client, job: impl Future<Output = ()>) -> Result<&'static str> {
    let Some(guard) = client.lock("report").max_hold(HOUR).try_lock().await? else {
        return Ok("skipped");
    };
    let report = async |_| {
        job.await;
        Ok(())
    };
    match guard.call(report).await {
        Ok(()) => Ok("done"),
        Err(LockError::Interrupted { .. }) => Ok("timed out"),
        Err(error) => Err(error.into()),
    }
}

#[tokio::main]
async fn main() -> Result<()> {
    let client = Client::connect("memory://").await?;
    println!("{}", nightly_report(&client, async {}).await?);
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::time::{Instant, sleep};

    #[tokio::test(start_paused = true)]
    async fn hung_report_releases_the_lock() -> Result<()> {
        // Clients of the same named backend behave like separate processes.
        let one = Client::connect("memory://test").await?;
        let other = Client::connect("memory://test").await?;
        let started = Instant::now();
        let second = async {
            sleep(HOUR / 2).await;
            assert_eq!(nightly_report(&other, async {}).await?, "skipped");
            sleep(HOUR).await;
            nightly_report(&other, async {}).await
        };
        let outcomes = tokio::try_join!(nightly_report(&one, std::future::pending()), second)?;
        assert_eq!(outcomes, ("timed out", "done"));
        assert_eq!(started.elapsed().as_secs(), 90 * 60); // virtual time
        Ok(())
    }
}
