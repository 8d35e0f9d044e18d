//! Helpers shared by the Redis tests.

use std::time::Duration;

use client_support::clients::{wait_for_waiters, wait_until_no_locks};
use lockwright::{Client, LockError};
use support::proxy::Proxy;
use support::resp::Reply;
use support::server::Server;
use support::time::within;
use tokio::task::JoinHandle;

use crate::{Result, SECOND};

/// Allowance for scheduling delays on a busy machine.
pub const MARGIN: Duration = SECOND;

/// Allowance for scheduling delays while several servers share a busy machine.
pub const FAILOVER_MARGIN: Duration = Duration::from_secs(2);

/// How long a new primary grants nothing.
pub const GATE: Duration = Duration::from_secs(4);

pub async fn connect(url: String) -> Client {
    Client::connect(url).await.expect("connect to the server")
}

pub fn redisson_url(server: &Server) -> String {
    format!("redisson://127.0.0.1:{}", server.port())
}

/// Runs a space-separated command on a raw connection. Panics on an error reply.
pub fn command(server: &Server, line: &str) -> Reply {
    server.connection().ok(&line.split(' ').collect::<Vec<_>>())
}

/// Lock `a` with one holder and one waiter, connected through `proxies[0]` and `proxies[1]`.
pub struct ContendedLock {
    pub server: Server,
    pub proxies: [Proxy; 2],
    pub holder: Client,
    pub guard: lockwright::Guard,
    pub next: JoinHandle<std::result::Result<lockwright::Guard, LockError>>,
}

impl ContendedLock {
    pub async fn new() -> Result<Self> {
        let server = Server::start_with(&["--lua-time-limit", "50"]);
        let proxies = [Proxy::to(server.port()), Proxy::to(server.port())];
        let holder = Client::connect(proxies[0].url()).lease(9 * SECOND).await?;
        let guard = holder.lock("a").await?;
        let next = tokio::spawn(connect(proxies[1].url() + "?name=next").await.lock("a").lock());
        wait_for_waiters(&holder, "a", 1).await;
        Ok(Self {
            server,
            proxies,
            holder,
            guard,
            next,
        })
    }

    /// Releases the lock. Asserts that the waiter acquires it within `limit` and nothing leaks.
    pub async fn assert_handoff_within(self, limit: Duration) -> Result {
        let handoff = async { tokio::join!(self.guard.unlock(), self.next) };
        let (unlocked, next) = within(limit + MARGIN, handoff).await;
        unlocked?;
        let next = next??;
        next.unlock().await?;
        wait_until_no_locks(&self.holder).await;
        Ok(())
    }
}
