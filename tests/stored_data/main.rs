//! Data that outlasts the client that wrote it must stay readable.
//!
//! Each backend's module loads the files in `fixtures` into a real server, and [`checks`] opens them
//! through the public API. `fixtures/README.md` says which commit wrote each file, and what it holds.

#[cfg(feature = "network")]
mod checks;
mod config;
#[cfg(feature = "etcd")]
mod etcd;
#[cfg(feature = "network")]
mod fixture;
#[cfg(feature = "mysql")]
mod mysql;
#[cfg(feature = "postgres")]
mod postgres;
#[cfg(feature = "driver")]
mod redis;
#[cfg(feature = "zookeeper")]
mod zookeeper;

use anyhow::{Context, Result};

/// Reads a file in `fixtures`.
fn read_file(path: &str) -> Result<String> {
    let root = env!("CARGO_MANIFEST_DIR");
    let path = format!("{root}/tests/stored_data/fixtures/{path}");
    std::fs::read_to_string(&path).context(path)
}
