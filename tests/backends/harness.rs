//! A server with a fenced resource, and the worker processes that use them.

use std::time::Duration;

use lockwright::{Client, Guard};
use support::fence::{Fence, Writer};
use support::service::Service;
use support::time::within;
use support::worker::{self, Worker};
use tokio::time::Instant;

use crate::Result;

pub const LEASE: Duration = Duration::from_secs(3);

/// A waiter's polling interval, plus scheduling delays on a busy machine.
pub const RECHECK_ALLOWANCE: Duration = Duration::from_millis(3500);

pub const PROCESSES: usize = 4;

/// The number of acquisitions between two progress reports from a worker.
pub const PROGRESS_INTERVAL: usize = 5;

/// The total number of handoffs in the contention scenario. `scripts/nightly` raises it.
pub fn handoffs() -> usize {
    std::env::var("LOCKWRIGHT_HANDOFFS").map_or(1000, |count| count.parse().expect("a number"))
}

/// A server, a fenced resource and a client. Workers re-execute the test named by `test`.
pub struct Fixture {
    pub test: &'static str,
    pub server: Service,
    pub fence: Fence,
    pub client: Client,
}

impl Fixture {
    pub async fn worker(&self, command: &str) -> Worker {
        let config = format!("{} {}", self.server.url(), self.fence.port());
        let mut worker = Worker::start(self.test, &config);
        worker.wait_for("ready").await;
        worker.send(command);
        worker
    }

    /// Acquires lock `a` from a failed holder, asserting that this takes about one lease.
    pub async fn acquire_after_lease_expiry(&self) -> Result<Guard> {
        let started = Instant::now();
        let guard = within(LEASE + RECHECK_ALLOWANCE, self.client.lock("a").lock()).await?;
        let elapsed = started.elapsed();
        assert!(elapsed > LEASE / 3, "{elapsed:?}");
        Ok(guard)
    }
}

/// The main loop of a worker process: executes commands from the parent test.
pub async fn run_worker(config: &str) -> Result {
    let (url, fence) = config.split_once(' ').expect("a server URL and a resource port");
    let (client, mut resource) = (
        Client::connect(url).lease(LEASE).await?,
        Writer::to(fence.parse()?),
    );
    let (mut commands, mut held) = (worker::commands(), None);
    worker::report("ready");
    while let Some(command) = commands.recv().await {
        match &*command {
            "lock" => {
                let guard = client.lock("a").await?;
                worker::report("acquired");
                let lost = guard.lost();
                tokio::spawn(async { worker::report(&format!("lost {:?}", lost.await)) });
                held = Some(guard);
            }
            "write" => {
                let token = held.as_ref().map_or(0, Guard::token).try_into()?;
                worker::report(&format!("accepted {}", resource.write("a", token)));
            }
            "unlock" => worker::report(&format!(
                "unlocked {:?}",
                held.take().expect("the worker should hold the lock").unlock().await
            )),
            _ => {
                for round in 1..=handoffs() / PROCESSES {
                    let guard = client.lock("hot").await?;
                    let token = guard.token().try_into()?;
                    // An overlapping holder would write a higher token, failing the second write.
                    assert!(
                        resource.write("hot", token) && resource.write("hot", token),
                        "mutual exclusion violated"
                    );
                    guard.unlock().await?;
                    if round % PROGRESS_INTERVAL == 0 {
                        worker::report("progress");
                    }
                }
            }
        }
    }
    client.close().await;
    Ok(())
}
