use anyhow::Result;
use lockwright::Client;
use std::time::Duration;
use tokio::time::{sleep, timeout};

/// Waits for the job's turn, and then runs it for at most `limit`.
async fn run_in_turn(
    client: &Client,
    id: u64,
    limit: Duration,
    job: impl Future<Output = Result<()>> + Send + 'static,
) -> Result<()> {
    client
        .fair_lock("jobs")
        .label(format!("job {id}"))
        .call_to_completion(async move |_held| timeout(limit, job).await?)
        .await
}

async fn export(id: u64) -> Result<()> {
    println!("job {id} starts");
    sleep(Duration::from_millis(100)).await;
    println!("job {id} ends");
    Ok(())
}

#[tokio::main]
async fn main() -> Result<()> {
    let client = Client::connect("memory://").await?; // or redis://127.0.0.1
    let submit = |id| run_in_turn(&client, id, Duration::from_secs(8), export(id));
    let (first, second, third) = tokio::join!(submit(1), submit(2), submit(3));
    client.close().await;
    first.and(second).and(third)
}
