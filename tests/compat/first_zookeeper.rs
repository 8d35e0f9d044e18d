//! The tests that need the ZooKeeper client of 0.1.0-first. `first_zookeeper/Cargo.toml` says why
//! they are a package of their own.

#[macro_use(wait_for_waiters)]
extern crate client_support;

#[macro_use]
mod common_data;
#[macro_use]
mod directions;

use anyhow::Result;
use lockwright::Client;
use support::service::{Service, zookeeper_shell};
use support::time::with_timeout;
use v0_1_0_first as released;

use crate::common_data::*;

both_directions!(basics);

#[tokio::test(flavor = "multi_thread")]
async fn rolling_upgrade() -> Result<()> {
    let server = Service::zookeeper();
    basics::run(&server.url()).await
}

#[tokio::test(flavor = "multi_thread")]
async fn stored_data() -> Result<()> {
    let server = Service::zookeeper();
    let old = released::Client::connect(server.url()).await?;
    store_and_open_common_data!(old, server.url());
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn recorded_znode_is_what_the_release_writes() -> Result<()> {
    let server = Service::zookeeper();
    let old = released::Client::connect(server.url()).await?;
    old.fenced("stock").set(ZNODE_TOKEN, "11 pairs").await?;
    let output = zookeeper_shell(server.port(), &[format!("get {ZNODE}")]);
    assert!(output.lines().any(|line| line == ZNODE_DATA), "{output}");
    Ok(())
}
