//! Valkey 9.2 refuses `SCRIPT LOAD` when it is full, even for a script that it has. A mock imposes
//! that on a server that is really full.

use lockwright::{Client, ConnectError, Guard};
use support::server::Server;

use crate::Result;
use crate::harness::{command, connect};
use crate::provider_mock::Provider;

const OUT_OF_MEMORY: &str = "{err='OOM command not allowed when used memory > maxmemory.'}";

const FULL: Provider = Provider {
    intercept: |command| (command[0] == "SCRIPT").then_some(OUT_OF_MEMORY),
    ..Provider::UNRESTRICTED
};

/// The documented ACL does not allow `EVAL`.
const FULL_WITH_MINIMAL_ACL: Provider = Provider {
    intercept: |command| match &*command[0] {
        "SCRIPT" => Some(OUT_OF_MEMORY),
        "EVAL" => Some("{err='NOPERM this user has no permissions to run the eval command'}"),
        _ => None,
    },
    ..Provider::UNRESTRICTED
};

/// Acquires a lock through `url`, and then fills the server.
async fn hold_on_full_server(server: &Server, url: &str) -> Result<Guard> {
    connect(server.url()).await.close().await;
    let guard = Client::connect(url).await?.lock("a").await?;
    command(server, "CONFIG SET maxmemory 1");
    Ok(guard)
}

/// The release shows that the holder can run the lock script again.
async fn assert_is_listed_and_released(url: &str, guard: Guard) -> Result {
    let newcomer = Client::connect(url).await?;
    assert!(newcomer.lock("a").is_locked().await?);
    guard.unlock().await?;
    assert!(!newcomer.lock("a").is_locked().await?);
    Ok(())
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn holder_reconnects() -> Result {
    let server = Server::start();
    let url = FULL_WITH_MINIMAL_ACL.serve(&server);
    let guard = hold_on_full_server(&server, &url).await?;
    command(&server, "CLIENT KILL TYPE pubsub");
    command(&server, "CLIENT KILL TYPE normal");
    assert_is_listed_and_released(&url, guard).await
}

/// A promoted replica has the primary's data, but not its scripts.
#[tokio::test]
#[ignore = "needs Redis"]
async fn missing_scripts_are_sent_with_eval() -> Result {
    let server = Server::start();
    let url = FULL.serve(&server);
    let guard = hold_on_full_server(&server, &url).await?;
    command(&server, "SCRIPT FLUSH");
    Client::connect(&url).await?.close().await;
    command(&server, "SCRIPT FLUSH");
    // This time, the holder is the one that finds them missing.
    guard.unlock().await?;
    assert!(!Client::connect(&url).await?.lock("a").is_locked().await?);
    Ok(())
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn missing_scripts_without_eval_are_blamed_on_the_memory() -> Result {
    let server = Server::start();
    let refusal = Client::connect(FULL_WITH_MINIMAL_ACL.serve(&server)).await;
    assert!(
        matches!(&refusal, Err(ConnectError::Refused(message)) if message.contains("raise maxmemory")),
        "{refusal:?}"
    );
    Ok(())
}
