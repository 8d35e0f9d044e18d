//! MariaDB and MySQL. Starting a server is slow, so each submodule runs its cases on one.

mod connection;
mod failures;
#[cfg(feature = "cli")]
mod galera;
#[cfg(feature = "tls")]
mod handshakes;
mod polling;
mod proxies;
mod renewals;
mod replication;
mod schema;
mod sockets;
#[cfg(feature = "tls")]
mod tls;

use lockwright::{Client, ConnectError};
use support::service::Service;
use support::time::with_timeout;

use crate::Result;
use crate::scenarios::run_fault_scenarios;

#[test]
#[ignore = "long: run by scripts/nightly services"]
fn survives_faults_nightly() -> Result {
    run_fault_scenarios("mysql::survives_faults_nightly", Service::mysql)
}

fn url(server: &Service, credentials: &str, database: &str) -> String {
    format!(
        "mariadb://{credentials}@127.0.0.1:{}/{database}",
        server.port()
    )
}

async fn assert_refused(url: &str, expected: &str) {
    match Client::connect(url).await.map(drop) {
        Err(ConnectError::Refused(message)) if message.contains(expected) => {}
        other => panic!("{url}: expected a refusal with {expected:?}, got {other:?}"),
    }
}

/// Asserts that two clients exclude each other and hand a lock off.
async fn assert_locks_work(url: &str) -> Result {
    let (one, other) = (Client::connect(url).await?, Client::connect(url).await?);
    let name = "ü'\\\0😀 ";
    let guard = one.lock(name).await?;
    let token = guard.token();
    let next = tokio::spawn(other.lock(name).lock());
    client_support::clients::wait_for_waiters(&one, name, 1).await;
    guard.unlock().await?;
    let next = with_timeout("the handoff", next).await??;
    assert!(next.token() > token);
    next.unlock().await?;
    tokio::join!(one.close(), other.close());
    Ok(())
}
