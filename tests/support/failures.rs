//! The failures against which every taught loop and write is run, and the means to inject them.
//!
//! A test passes [`run_each`] a function that handles one [`Failure`]. That function matches on it
//! without a wildcard, so a new failure does not compile until every page has an answer to it.

use std::future::pending;
use std::thread;
use std::time::Duration;

use anyhow::{Result, bail};
use tokio::runtime::Builder;
use tokio::time::sleep;

use crate::proxy::Proxy;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Failure {
    WorkFails,
    WorkPanics,
    WorkHangs,
    /// The work would succeed, but only after its limit.
    WorkOutlastsLimit,
    /// The caller's future is dropped while the work runs.
    CallerHangsUp,
    /// See [`Network::kill`].
    HostIsKilled,
    /// See [`Network::go_silent`].
    HostGoesSilent,
    /// Redis loses its data, as in `Server::restart`.
    RedisRestarts,
    /// See [`REFUSED_STATEMENT`].
    DatabaseRefuses,
}

/// Fails on PostgreSQL, and so aborts its transaction.
pub const REFUSED_STATEMENT: &str = "SELECT 1 / 0";

impl Failure {
    pub const ALL: [Self; 9] = [
        Self::WorkFails,
        Self::WorkPanics,
        Self::WorkHangs,
        Self::WorkOutlastsLimit,
        Self::CallerHangsUp,
        Self::HostIsKilled,
        Self::HostGoesSilent,
        Self::RedisRestarts,
        Self::DatabaseRefuses,
    ];

    /// Call this within work that has this `limit`. It injects the work's own failures, and
    /// returns `Ok` for those that come from outside.
    pub async fn strike_work(self, limit: Duration) -> Result<()> {
        match self {
            Self::WorkFails => bail!("the work has failed"),
            Self::WorkPanics => panic!("the work has panicked"),
            Self::WorkHangs => pending().await,
            Self::WorkOutlastsLimit => {
                // In two steps, so that the limit comes first even if the machine stalls.
                sleep(limit).await;
                sleep(Duration::from_secs(1)).await;
            }
            Self::CallerHangsUp
            | Self::HostIsKilled
            | Self::HostGoesSilent
            | Self::RedisRestarts
            | Self::DatabaseRefuses => {}
        }
        Ok(())
    }
}

/// Runs `case` for all `failures` concurrently, and panics with a list of those that did not pass.
///
/// Each has its own thread and runtime, so it may block to start a server, or pause the clock.
/// A restart of Redis has to fit within the work's limit, so that case runs after the others.
pub fn run_each(failures: &[Failure], case: impl AsyncFn(Failure) -> Result<()> + Sync) {
    let (restarts, others): (Vec<_>, Vec<_>) =
        failures.iter().partition(|&&failure| failure == Failure::RedisRestarts);
    let failed = [run_together(&others, &case), run_together(&restarts, &case)].concat();
    assert!(failed.is_empty(), "{failed:#?}");
}

/// Returns a line for each case that did not pass.
fn run_together(
    failures: &[Failure],
    case: &(impl AsyncFn(Failure) -> Result<()> + Sync),
) -> Vec<String> {
    let run =
        &|failure| Builder::new_current_thread().enable_all().build()?.block_on(case(failure));
    let mut failed = Vec::new();
    thread::scope(|scope| {
        let start = |&failure: &Failure| {
            let thread = thread::Builder::new().name(format!("{failure:?}"));
            thread.spawn_scoped(scope, move || run(failure)).expect("start a thread")
        };
        let threads: Vec<_> = failures.iter().map(start).collect();
        for (failure, thread) in failures.iter().zip(threads) {
            match thread.join() {
                Ok(Ok(())) => {}
                Ok(Err(error)) => failed.push(format!("{failure:?}: {error:#}")),
                Err(_) => failed.push(format!("{failure:?}: panicked")),
            }
        }
    });
    failed
}

/// One host's connections. It shows the servers a host's failure, although its tasks keep running.
#[derive(Default)]
pub struct Network {
    proxies: Vec<Proxy>,
}

impl Network {
    /// Returns the URL by which this host reaches the loopback server at `url`.
    pub fn route(&mut self, url: &str) -> String {
        let (scheme, address) = url.split_once("127.0.0.1:").expect("a loopback URL");
        let rest = address.trim_start_matches(|c: char| c.is_ascii_digit());
        let proxy = Proxy::to(address[..address.len() - rest.len()].parse().expect("a port"));
        let routed = format!("{scheme}127.0.0.1:{}{rest}", proxy.port());
        self.proxies.push(proxy);
        routed
    }

    /// As after SIGKILL: the connections close, and nothing is released.
    pub fn kill(&self) {
        // First, so that the host cannot react on one connection to the end of another.
        self.go_silent();
        for proxy in &self.proxies {
            proxy.refuse(true);
            proxy.disconnect();
        }
    }

    /// As after a loss of power or network: the servers' connections stay open, but carry nothing.
    pub fn go_silent(&self) {
        self.proxies.iter().for_each(Proxy::go_silent);
    }

    /// Lets the host connect again. It finds its earlier connections closed.
    pub fn heal(&self) {
        self.proxies.iter().for_each(Proxy::heal);
    }
}
