//! A flash sale: workers sell from one stock, and oversell unless they hold a lock.
//!
//! ```sh
//! cargo run --no-default-features --example flash_sale        # workers are tasks
//! cargo run --example flash_sale -- --url redis://127.0.0.1   # workers are processes
//! ```
//!
//! `--fencing` adds two scenarios in which a worker is paused until it has lost the lock. The other
//! options are `--workers N`, `--stock N` and `--json`. Start reading at [`sell`].
//!
//! The workers hold guards, so that one loop can run with and without a lock. A service would sell
//! within `call_to_completion`, as `leader.rs` shows.

use std::time::{Duration, UNIX_EPOCH};

use anyhow::{Context, Result, bail, ensure};
use futures_util::future::try_join_all;
use lockwright::{Client, Guard, LockError};
use serde::{Deserialize, Serialize};
use tokio::process::Command;
use tokio::time::sleep;

const NAMESPACE: &str = "lockwright-example";
const PAYMENT_TIME: Duration = Duration::from_millis(1);
const PAUSE: Duration = Duration::from_secs(2);
const USAGE: &str = "--url URL, --workers N, --stock N, --fencing or --json";

#[derive(Clone, Copy, PartialEq, Serialize, Deserialize)]
enum Scenario {
    Unlocked,
    Locked,
    Paused,
    PausedWithFencing,
}

impl Scenario {
    /// The label in the output, which also names the lock and the stock.
    fn name(self) -> &'static str {
        match self {
            Self::Unlocked => "without a lock",
            Self::Locked => "with a lock",
            Self::Paused => "paused holder",
            Self::PausedWithFencing => "paused holder, fenced",
        }
    }

    fn pauses_a_worker(self) -> bool {
        matches!(self, Self::Paused | Self::PausedWithFencing)
    }

    /// Returns the token to write with. A constant token turns fencing off.
    fn token(self, guard: Option<&Guard>) -> i64 {
        match (self, guard) {
            (Self::PausedWithFencing, Some(guard)) => guard.token(),
            _ => 0,
        }
    }
}

#[derive(Clone, Copy, Serialize, Deserialize)]
struct Worker {
    id: usize,
    scenario: Scenario,
}

/// Times are measured from the Unix epoch, so that they compare across processes.
#[derive(Serialize, Deserialize)]
struct Sale {
    worker: usize,
    started: Duration,
    finished: Duration,
}

/// Sells until the stock is empty. Each sale is a read-modify-write, which races without a lock.
async fn sell(url: &str, Worker { id, scenario }: Worker) -> Result<Vec<Sale>> {
    let client = Client::connect(url).namespace(NAMESPACE).await?;
    let stock = client.fenced(scenario.name());
    // Wait until `run_scenario` opens the sale.
    drop(client.rw_lock(scenario.name()).read().await?);

    let mut sales = Vec::new();
    let mut should_pause = scenario.pauses_a_worker() && id == 0;
    loop {
        let lock = client.lock(scenario.name());
        let guard = match scenario {
            Scenario::Unlocked => None,
            // Simulates a lease that expires during the pause.
            _ if should_pause => Some(lock.max_hold(PAUSE / 20).await?),
            _ => Some(lock.await?),
        };
        let started = UNIX_EPOCH.elapsed()?;

        let token = scenario.token(guard.as_ref());
        let remaining: usize = match stock.get(token).await {
            Err(LockError::Lost) => continue, // the token is stale already
            read => read?.context("the stock is missing")?.parse()?,
        };
        if remaining == 0 {
            break;
        }
        sleep(if should_pause { PAUSE } else { PAYMENT_TIME }).await;
        should_pause = false;

        match stock.set(token, &(remaining - 1).to_string()).await {
            Ok(()) => sales.push(Sale {
                worker: id,
                started,
                finished: UNIX_EPOCH.elapsed()?,
            }),
            Err(LockError::Lost) => {} // the token is stale, so nothing was sold
            Err(error) => return Err(error.into()),
        }
    }
    client.close().await;
    Ok(sales)
}

/// Runs [`sell`] in a child process, unless the backend exists only in this one.
async fn run_worker(url: &str, worker: Worker) -> Result<Vec<Sale>> {
    if url.starts_with("memory://") {
        return sell(url, worker).await;
    }
    let output = Command::new(std::env::current_exe()?)
        .args(["--url", url, "--worker", &serde_json::to_string(&worker)?])
        .output()
        .await?;
    let stderr = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.success(), "a worker failed: {stderr}");
    Ok(serde_json::from_slice(&output.stdout)?)
}

/// Fills the stock, starts all workers at once, and returns their sales in order of completion.
async fn run_scenario(client: &Client, options: &Options, scenario: Scenario) -> Result<Vec<Sale>> {
    let name = scenario.name();
    let start_gate = client.lock(name).await?;
    let token = scenario.token(Some(&start_gate));
    client.fenced(name).set(token, &options.stock.to_string()).await?;

    let open_sale = async {
        while client.inspect(name).await?[0].waiters.len() < options.workers {
            sleep(Duration::from_millis(1)).await;
        }
        Ok(start_gate.unlock().await?)
    };
    let workers = (0..options.workers).map(|id| run_worker(&options.url, Worker { id, scenario }));
    let (sales, ()) = tokio::try_join!(try_join_all(workers), open_sale)?;
    let mut sales: Vec<_> = sales.into_iter().flatten().collect();
    sales.sort_by_key(|sale| sale.finished);
    Ok(sales)
}

struct Options {
    url: String,
    workers: usize,
    stock: usize,
    fencing: bool,
    json: bool,
    /// Set in a child process.
    worker: Option<Worker>,
}

fn parse_options() -> Result<Options> {
    let mut options = Options {
        url: "memory://flash-sale".into(),
        workers: 4,
        stock: 100,
        fencing: false,
        json: false,
        worker: None,
    };
    let mut args = std::env::args().skip(1);
    while let Some(flag) = args.next() {
        let mut value = || args.next().with_context(|| format!("{flag} needs a value"));
        match flag.as_str() {
            "--url" => options.url = value()?,
            "--workers" => options.workers = value()?.parse()?,
            "--stock" => options.stock = value()?.parse()?,
            "--fencing" => options.fencing = true,
            "--json" => options.json = true,
            "--worker" => options.worker = Some(serde_json::from_str(&value()?)?),
            _ => bail!("unknown option {flag:?}: expected {USAGE}"),
        }
    }
    Ok(options)
}

async fn print_table(client: &Client, options: &Options) -> Result<()> {
    let Options { workers, stock, .. } = *options;
    let mut scenarios = vec![Scenario::Unlocked, Scenario::Locked];
    if options.fencing {
        scenarios.extend([Scenario::Paused, Scenario::PausedWithFencing]);
    }
    println!("{workers} workers sell {stock} pairs of shoes:\n");
    for scenario in scenarios {
        let sold = run_scenario(client, options, scenario).await?.len();
        let oversold = sold.saturating_sub(stock);
        println!("{:24}{sold:>6} sold{oversold:>6} too many", scenario.name());
    }
    Ok(())
}

async fn print_json(client: &Client, options: &Options) -> Result<()> {
    let count_fields = |sold: usize| {
        let oversold = sold.saturating_sub(options.stock);
        format!(r#""sold":{sold},"oversold":{oversold}"#)
    };
    let unlocked = run_scenario(client, options, Scenario::Unlocked).await?;
    let locked = run_scenario(client, options, Scenario::Locked).await?;
    println!(
        r#"{{"without_lock":{{{}}},"with_lock":{{{},{}}}}}"#,
        count_fields(unlocked.len()),
        count_fields(locked.len()),
        timing_fields(&locked)
    );
    Ok(())
}

/// Returns JSON fields for the throughput, and for the handoff latency between workers.
fn timing_fields(sales: &[Sale]) -> String {
    let mut handoffs: Vec<_> = sales
        .windows(2)
        .filter(|pair| pair[0].worker != pair[1].worker)
        .map(|pair| pair[1].started.saturating_sub(pair[0].finished).as_micros())
        .collect();
    handoffs.sort_unstable();
    let [p50, p99] = [50, 99].map(|rank| handoffs.get(handoffs.len() * rank / 100).unwrap_or(&0));
    let rate = sales.last().map_or(0.0, |last| {
        sales.len() as f64 / (last.finished - sales[0].started).as_secs_f64()
    });
    format!(r#""sections_per_s":{rate:.0},"handover_p50_us":{p50},"handover_p99_us":{p99}"#)
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<()> {
    let options = parse_options()?;
    if let Some(worker) = options.worker {
        let sales = sell(&options.url, worker).await?;
        println!("{}", serde_json::to_string(&sales)?);
        return Ok(());
    }
    let client = Client::connect(&options.url).namespace(NAMESPACE).await?;
    let result = if options.json {
        print_json(&client, &options).await
    } else {
        print_table(&client, &options).await
    };
    client.close().await;
    result
}
