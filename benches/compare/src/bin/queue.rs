//! Long queues for one fair lock, on the `current` or the `released` build.
//!
//! * `queue wait BUILD plain|owner CLIENTS` measures the server's load while that many clients wait.
//!   It then closes every connection, and lets the queue drain once the clients are back.
//! * `queue storm BUILD CLIENTS` releases the lock while the clients are still reconnecting.
//! * `queue backlog` drains 5,000 jobs on both builds at once, each with its own server.

use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use futures_util::future::try_join_all;
use futures_util::{StreamExt, TryStreamExt, stream};
use support::server::Server;
use tokio::task::JoinHandle;
use tokio::time::{sleep, timeout};

const SECOND: Duration = Duration::from_secs(1);
const QUEUE: &str = "lockwright:{a}:queue";

/// Clients arrive at this rate per second, in ten groups.
const ARRIVALS: usize = 1000;

#[derive(Clone, Copy, PartialEq)]
enum Style {
    Plain,
    Owner,
}

/// Returns the job's fencing token.
type Job = JoinHandle<Result<i64>>;

#[tokio::main]
async fn main() -> Result<()> {
    let arguments: Vec<_> = std::env::args().skip(1).collect();
    match arguments.iter().map(String::as_str).collect::<Vec<_>>()[..] {
        ["wait", build, style, clients] => {
            let style = match style {
                "plain" => Style::Plain,
                "owner" => Style::Owner,
                _ => bail!("unknown style {style:?}: expected plain or owner"),
            };
            match build {
                "current" => current_build::wait(style, clients.parse()?).await,
                "released" => released_build::wait(style, clients.parse()?).await,
                _ => bail!("unknown build {build:?}: expected current or released"),
            }
        }
        ["storm", "current", clients] => current_build::storm(clients.parse()?).await,
        ["storm", "released", clients] => released_build::storm(clients.parse()?).await,
        ["backlog"] => {
            let (current, released) =
                tokio::try_join!(current_build::backlog(), released_build::backlog())?;
            let speed = released.div_duration_f64(current);
            println!("current {current:.1?}, released {released:.1?}: {speed:.3}x");
            Ok(())
        }
        _ => bail!("usage: queue wait BUILD plain|owner CLIENTS | storm BUILD CLIENTS | backlog"),
    }
}

macro_rules! workloads {
    ($module:ident, $library:ident) => {
        mod $module {
            use $library::{Client, Guard, Owner};

            use super::*;

            /// The clients are never dropped, since closing them at the end would only take time.
            async fn connect(server: &Server, count: usize) -> Result<&'static [Client]> {
                // The names have the length of a pod's.
                let connect = async |n| {
                    let name = format!("storefront-6c9f7d54b8-{n:05}");
                    // With the default, some waiters give up before 10,000 clients have reconnected.
                    let connect = Client::connect(server.url()).unavailable_after(60 * SECOND);
                    connect.name(name).await
                };
                let clients = stream::iter(0..count).map(&connect).buffered(32);
                Ok(clients.try_collect::<Vec<_>>().await?.leak())
            }

            fn job(client: &Client, style: Style, length: Duration) -> Job {
                let lock = client.fair_lock("a");
                let job = async move {
                    let guard = lock.await?;
                    let token = guard.token();
                    if !length.is_zero() {
                        sleep(length).await;
                    }
                    guard.unlock().await?;
                    Ok(token)
                };
                match style {
                    Style::Plain => tokio::spawn(job),
                    Style::Owner => tokio::spawn(async { Owner::new().scope(job).await }),
                }
            }

            /// The holder of the fair lock, and a job from each client behind it.
            struct Queue {
                server: Server,
                guard: Guard,
                /// One client in a hundred also holds a lock of its own.
                holds: Vec<Guard>,
                jobs: Vec<Job>,
            }

            async fn fill(style: Style, count: usize) -> Result<Queue> {
                let server = Server::start_with(&["--maxclients", &(count + 1000).to_string()]);
                let guard = connect(&server, 1).await?[0].fair_lock("a").await?;
                let (mut holds, mut jobs) = (Vec::new(), Vec::new());
                for group in connect(&server, count).await?.chunks(ARRIVALS / 10) {
                    holds.push(group[0].lock(holds.len().to_string()).await?);
                    jobs.extend(group.iter().map(|it| job(it, style, Duration::ZERO)));
                    sleep(SECOND / 10).await;
                }
                queue_of_length(&server, count).await;
                sleep(5 * SECOND).await;
                Ok(Queue {
                    server,
                    guard,
                    holds,
                    jobs,
                })
            }

            async fn drain(queue: Queue, entries: &[String]) -> Result<()> {
                let started = Instant::now();
                queue.guard.unlock().await?;
                let overtaken = overtaken(entries, &finish(queue.jobs).await?)?;
                let elapsed = started.elapsed();
                println!("drained in {elapsed:.1?}, {overtaken} out of order");
                ensure!(queue.holds.iter().all(Guard::is_held), "a lock was lost");
                Ok(())
            }

            pub async fn wait(style: Style, count: usize) -> Result<()> {
                let queue = fill(style, count).await?;
                let server = &queue.server;
                let percent = 100.0 * load(server, 30 * SECOND).await;
                println!("waiting: {percent:.0}% of a core");

                let before = queue_of_length(server, count).await;
                close_every_connection(server);
                println!("recovered in {:.0?}", recovery(server, count + 1).await);
                // A head that takes too long to reconnect is evicted, and joins again.
                let entries = timeout(60 * SECOND, queue_of_length(server, count)).await;
                let entries = entries.context("some waiters have not returned")?;
                let evicted = before.iter().position(|entry| *entry == entries[0]);
                println!("evicted at the head: {}", evicted.unwrap_or(count));
                drain(queue, &entries).await
            }

            pub async fn storm(count: usize) -> Result<()> {
                let queue = fill(Style::Plain, count).await?;
                let entries = queue_of_length(&queue.server, count).await;
                close_every_connection(&queue.server);
                drain(queue, &entries).await
            }

            /// Returns how long five clients take for 5,000 queued jobs of 10 ms.
            pub async fn backlog() -> Result<Duration> {
                let server = Server::start();
                let clients = connect(&server, 5).await?;
                let (guard, mut jobs) = (clients[0].fair_lock("a").await?, Vec::new());
                for client in clients.iter().cycle().take(5000) {
                    jobs.push(job(client, Style::Plain, SECOND / 100));
                    if jobs.len() % 5 == 0 {
                        sleep(SECOND / 1000).await;
                    }
                }
                queue_of_length(&server, jobs.len()).await;
                let started = Instant::now();
                guard.unlock().await?;
                finish(jobs).await?;
                Ok(started.elapsed())
            }
        }
    };
}

workloads!(current_build, lockwright);
workloads!(released_build, released);

async fn finish(jobs: Vec<Job>) -> Result<Vec<i64>> {
    try_join_all(jobs).await?.into_iter().collect()
}

/// Waits for the queue to reach `length`, and returns its entries.
async fn queue_of_length(server: &Server, length: usize) -> Vec<String> {
    let mut admin = server.connection();
    while admin.ok(&["LLEN", QUEUE]).int() < length as i64 {
        sleep(SECOND / 10).await;
    }
    admin.ok(&["LRANGE", QUEUE, "0", "-1"]).strings()
}

/// Returns the share of a core that the server uses in the next `period`.
async fn load(server: &Server, period: Duration) -> f64 {
    let (before, started) = (server.cpu_seconds(), Instant::now());
    sleep(period).await;
    (server.cpu_seconds() - before) / started.elapsed().as_secs_f64()
}

fn close_every_connection(server: &Server) {
    server.connection().ok(&["CLIENT", "KILL", "TYPE", "pubsub"]);
}

/// Returns how long it takes until all `clients` are back, and the server has worked off their requests.
async fn recovery(server: &Server, clients: usize) -> Duration {
    let (mut admin, started) = (server.connection(), Instant::now());
    let mut connected = || {
        let channels = admin.ok(&["PUBSUB", "CHANNELS"]).strings();
        channels.iter().filter(|it| !it.contains(":wake:all:")).count()
    };
    while load(server, SECOND).await > 0.75 || connected() < clients {}
    started.elapsed()
}

/// Counts the waiters that were served after the one behind them. `tokens` is by client.
fn overtaken(queue: &[String], tokens: &[i64]) -> Result<usize> {
    let token =
        |entry: &String| Ok(tokens[entry.split('-').nth(2).unwrap_or_default().parse::<usize>()?]);
    let in_queue_order = queue.iter().map(token).collect::<Result<Vec<_>>>()?;
    Ok(in_queue_order.windows(2).filter(|pair| pair[0] > pair[1]).count())
}
