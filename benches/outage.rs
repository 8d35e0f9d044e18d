//! A request handler with `fail_fast`, through a minute in which Redis refuses connections.
//!
//! ```sh
//! cargo bench --bench outage
//! ```
//!
//! It fails if a request takes too long, memory grows, or the handler is slow to recover.

use std::process::{self, Command};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use lockwright::{Client, LockError};
use support::server::Server;
use tokio::task::{JoinSet, spawn_blocking};
use tokio::time::{Instant, interval};

const REQUESTS_PER_SECOND: u32 = 500;
const OUTAGE_SECONDS: u32 = 60;
const SECONDS_PER_ROW: u32 = 10;

const MAX_LATENCY: Duration = Duration::from_millis(10);
/// Includes the 4 s for which a restarted server waits for its holders.
const MAX_RECOVERY: Duration = Duration::from_secs(6);
/// From the first row of the outage to the last. That is 40 bytes for each request in between.
const MAX_GROWTH_KB: u64 = 1000;

/// It keeps no error, because thousands of their messages would hide the client's own memory.
struct Response {
    is_success: bool,
    latency: Duration,
    finished_at: Instant,
}

struct Row {
    slowest: Duration,
    failures: usize,
    first_success_at: Option<Instant>,
    resident_kb: u64,
}

#[tokio::main]
async fn main() -> Result<()> {
    let mut server = Server::start();
    let client = Client::connect(server.url()).await?;
    println!("| Phase | Requests | Unavailable | Median | 99.9% | Slowest | Resident memory |");
    println!("|---|---:|---:|---:|---:|---:|---:|");
    let before = serve(&client, "before").await?;
    ensure!(before.failures == 0, "requests failed before the outage");

    server.kill();
    let mut outage = Vec::new();
    for row in 1..=OUTAGE_SECONDS / SECONDS_PER_ROW {
        outage.push(serve(&client, &format!("outage, to {} s", row * SECONDS_PER_ROW)).await?);
    }

    // The time counts from the start of the server's process, and the requests go on meanwhile.
    let restarted_at = Instant::now();
    let restart = spawn_blocking(move || {
        server.restart();
        server
    });
    let after = serve(&client, "after").await?;
    let _server = restart.await?;
    client.close().await;

    let recovery = after.first_success_at.context("no request succeeded")? - restarted_at;
    let slowest = outage.iter().map(|row| row.slowest).max().unwrap_or_default();
    let growth = outage[outage.len() - 1].resident_kb.saturating_sub(outage[0].resident_kb);
    println!("\nslowest request in the outage: {slowest:.2?}");
    println!("growth of memory in the outage: {growth} kB");
    println!("first success after the restart: {recovery:.2?}");
    ensure!(
        outage.iter().all(|row| row.first_success_at.is_none()),
        "a lock without a server"
    );
    ensure!(slowest < MAX_LATENCY, "a request took {slowest:?}");
    ensure!(growth < MAX_GROWTH_KB, "memory grew by {growth} kB");
    ensure!(recovery < MAX_RECOVERY, "the recovery took {recovery:?}");
    Ok(())
}

async fn handle(client: Client, page: u64) -> Result<Response> {
    let started = Instant::now();
    let lock = client.lock(format!("page:{page}")).timeout(Duration::from_millis(200));
    let is_success = match lock.fail_fast().call(async |_| Ok(())).await {
        Ok(()) => true,
        Err(LockError::Unavailable(_)) => false,
        Err(error) => return Err(error.into()),
    };
    Ok(Response {
        is_success,
        latency: started.elapsed(),
        finished_at: Instant::now(),
    })
}

/// Starts requests at a fixed rate, whether or not the earlier ones have finished, and prints a row.
async fn serve(client: &Client, phase: &str) -> Result<Row> {
    let (mut ticks, mut requests) = (
        interval(Duration::from_secs(1) / REQUESTS_PER_SECOND),
        JoinSet::new(),
    );
    let mut responses = Vec::new();
    for _ in 0..REQUESTS_PER_SECOND * SECONDS_PER_ROW {
        ticks.tick().await;
        requests.spawn(handle(client.clone(), fastrand::u64(..)));
        while let Some(response) = requests.try_join_next() {
            responses.push(response??);
        }
    }
    for response in requests.join_all().await {
        responses.push(response?);
    }
    responses.sort_by_key(|response| response.latency);

    let failures = responses.iter().filter(|response| !response.is_success).count();
    let successes = responses.iter().filter(|response| response.is_success);
    let first_success_at = successes.map(|response| response.finished_at).min();
    let count = responses.len();
    let [median, tail, slowest] =
        [500, 999, 1000].map(|it| responses[(count - 1) * it / 1000].latency);
    let resident_kb = resident_kb()?;
    println!(
        "| {phase} | {count} | {failures} | {median:.2?} | {tail:.2?} | {slowest:.2?} | {resident_kb} kB |"
    );
    Ok(Row {
        slowest,
        failures,
        first_success_at,
        resident_kb,
    })
}

fn resident_kb() -> Result<u64> {
    let ps = Command::new("ps")
        .args(["-o", "rss=", "-p", &process::id().to_string()])
        .output();
    Ok(String::from_utf8(ps.context("cannot run ps")?.stdout)?.trim().parse()?)
}
