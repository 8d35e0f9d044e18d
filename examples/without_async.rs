//! Locking from synchronous code. The lease is renewed in the background while the thread blocks.

use std::thread;
use std::time::Duration;

use anyhow::Result;
use lockwright::{Client, block_on};

mod support;

fn import_everything() {
    thread::sleep(Duration::from_secs(5)); // longer than the lease
}

fn main() -> Result<()> {
    let client = block_on(Client::connect(support::url()).lease(Duration::from_secs(4)))?;
    let guard = block_on(client.lock("import"))?;
    import_everything();
    block_on(guard.unlock())?; // fails if the lock was lost
    println!("import finished; the lock was held throughout");
    Ok(())
}
