//! Locking from synchronous code. The lease is renewed in the background while the thread blocks.

use std::thread;
use std::time::Duration;

use anyhow::Result;
use lockwright::{Client, block_on};

mod support;

fn import_everything() -> Result<()> {
    thread::sleep(Duration::from_secs(5)); // longer than the lease
    Ok(())
}

fn main() -> Result<()> {
    let client = block_on(Client::connect(support::url()).lease(Duration::from_secs(4)))?;
    client.lock("import").blocking_call(|_| import_everything())?; // fails if the lock was lost
    println!("import finished; the lock was held throughout");
    Ok(())
}
