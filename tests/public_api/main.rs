//! Pins the released API: signatures, trait implementations, error variants, JSON keys and
//! behaviour, but not message wording. A change that needs an edit here is breaking.
//!
//! A module that is named after a version covers what that release added. The others cover the first
//! build of 0.1.0. `scripts/tools/extract-release` has the commit of each release.

/// Checks at compile time that each type satisfies the bounds.
macro_rules! implements {
    ([$($ty:ty),+]: $($bound:tt)+) => {{
        fn check<T: $($bound)+>() {}
        $(check::<$ty>();)+
    }};
}

mod bounds;
mod client;
mod features;
mod primitives;
mod signatures;
mod spawned;
mod v0_1_0;
mod v0_1_1;
mod v0_1_10;
mod v0_1_2;
mod v0_1_3;
mod v0_1_4;
mod v0_1_5;
#[cfg(feature = "postgres")]
mod v0_1_6;
mod v0_1_7;
#[cfg(feature = "driver")]
mod v0_1_8;
#[cfg(feature = "driver")]
mod v0_1_9;
mod value_types;

use std::collections::HashSet;
use std::error::Error;
use std::future::{pending, ready};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering::SeqCst};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use lockwright::{
    Client, Connect, ConnectError, Guard, LockError, LockInfo, Lost, Owner, TicketInfo, block_on,
};
use serde_json::json;
use tokio::time::{sleep, timeout};

type TestResult<T = ()> = Result<T, Box<dyn Error + Send + Sync>>;
type Boxed<T> = Pin<Box<dyn Future<Output = T> + Send>>;
const LEASE: Duration = Duration::from_secs(10);
const LONG: Duration = Duration::from_secs(8);
const SHORT: Duration = Duration::from_millis(100);

/// Pins the output of a future, and that it is `Send`.
fn send<T>(future: impl Future<Output = T> + Send) -> impl Future<Output = T> + Send {
    future
}

/// The same for a future that borrows nothing.
fn owned<T>(future: impl Future<Output = T> + Send + 'static) -> Boxed<T> {
    Box::pin(future)
}

/// A later release may add keys.
#[track_caller]
fn assert_has_fields(actual: &serde_json::Value, expected: &serde_json::Value) {
    for (key, value) in expected.as_object().expect("an object") {
        assert_eq!(actual.get(key), Some(value), "{key}");
    }
}

struct Target {
    url: String,
    namespace: String,
}

impl Target {
    fn connect(&self, name: &str) -> Connect {
        Client::connect(&self.url)
            .namespace(&self.namespace)
            .name(name)
            .lease(LEASE)
            .unavailable_after(LONG)
    }

    fn is(&self, schemes: &[&str]) -> bool {
        schemes.iter().any(|scheme| self.url.starts_with(scheme))
    }
}

async fn snapshot_with_waiters(client: &Client, name: &str, count: usize) -> TestResult<LockInfo> {
    for _ in 0..400 {
        let mut locks = send::<Result<Vec<LockInfo>, LockError>>(client.inspect(name)).await?;
        if let Some(lock) = locks.pop().filter(|lock| lock.waiters.len() == count) {
            return Ok(lock);
        }
        sleep(Duration::from_millis(20)).await;
    }
    Err(format!("{name} never had {count} waiters").into())
}

/// Fails if one group of checks hangs.
async fn step(checks: impl Future<Output = TestResult>) -> TestResult {
    timeout(Duration::from_secs(120), checks).await?
}

fn check_released_api(url: String) -> TestResult {
    let target = Target {
        url,
        namespace: "public-api".to_owned(),
    };
    let steps = async {
        let a = target.connect("alice").await?;
        let b = target.connect("bob").await?;
        step(client::errors(&target, &a, &b)).await?;
        step(client::settings(&target, &a, &b)).await?;
        step(primitives::locks(&target, &a, &b)).await?;
        step(primitives::fair(&target, &a, &b)).await?;
        step(primitives::multi_locks_and_semaphores(&target, &a, &b)).await?;
        step(primitives::readers(&target, &a, &b)).await?;
        step(primitives::owners(&target, &a, &b)).await?;
        step(primitives::fenced(&target, &a, &b)).await?;
        v0_1_0::check(&target, &a, &b).await?;
        v0_1_1::check(&target, &a, &b).await?;
        v0_1_2::check(&target, &a, &b).await?;
        step(v0_1_4::guard_call(&a, &b)).await?;
        step(v0_1_7::guard_call_to_completion(&a, &b)).await?;
        step(client::inspection(&target, &a, &b)).await?;
        step(client::hidden(&target, &a, &b)).await?;
        step(client::closing(&target, &a, &b)).await
    };
    tokio::runtime::Runtime::new()?.block_on(steps)?;

    let client = block_on(target.connect("sync"))?;
    let guard = block_on(client.lock("sync"))?;
    assert!(block_on(client.lock("sync").try_lock())?.is_none());
    block_on(guard.unlock())?;
    block_on(client.close());
    Ok(())
}

#[test]
fn memory() -> TestResult {
    check_released_api("memory://public-api".to_owned())
}

#[cfg(feature = "driver")]
#[test]
#[ignore = "needs Redis"]
fn redis() -> TestResult {
    let server = support::server::Server::start();
    check_released_api(server.url())
}

#[cfg(feature = "driver")]
#[test]
#[ignore = "needs Redis"]
fn redisson() -> TestResult {
    let server = support::service::Service::redisson();
    check_released_api(server.url())
}

#[cfg(feature = "postgres")]
#[test]
#[ignore = "needs PostgreSQL"]
fn postgres() -> TestResult {
    let server = support::service::Service::postgres();
    check_released_api(server.url())
}

#[cfg(feature = "mysql")]
#[test]
#[ignore = "needs MariaDB"]
fn mysql() -> TestResult {
    let server = support::service::Service::mysql();
    check_released_api(server.url())
}

#[cfg(feature = "etcd")]
#[test]
#[ignore = "needs etcd"]
fn etcd() -> TestResult {
    let server = support::service::Service::etcd();
    check_released_api(server.url())
}

#[cfg(feature = "zookeeper")]
#[test]
#[ignore = "needs ZooKeeper"]
fn zookeeper() -> TestResult {
    let server = support::service::Service::zookeeper();
    check_released_api(server.url())
}
