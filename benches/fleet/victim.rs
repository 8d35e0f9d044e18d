//! A member in a process of its own, which is killed while it caches every key.

use std::process::Command;

use anyhow::{Context, Result};
use support::worker::{self, Worker};

use crate::fleet::Fleet;
use crate::member::{Member, World};

pub const FLAG: &str = "--victim";

/// Returns once the victim's cache is full.
pub async fn start(fleet: &Fleet) -> Result<Worker> {
    let mut command = Command::new(std::env::current_exe()?);
    command.args([FLAG, &fleet.url, &fleet.world.rows.len().to_string()]);
    let mut victim = Worker::run(command);
    victim
        .next_line()
        .await
        .context("a victim exited before it had filled its cache")?;
    Ok(victim)
}

pub async fn main(url: &str, entries: usize) -> Result<()> {
    let member = Member::connect(url, World::new(entries)).await?;
    member.fill().await?;
    worker::report("ready");
    // Ends with the parent, at the latest.
    worker::commands().recv().await;
    Ok(())
}
