//! Fencing: a paused holder resumes after losing its lock, and the resource rejects its write.
//!
//! The holders use guards only so that one program can play both. `leader.rs` has the pattern to copy:
//! `call_to_completion`, and a transaction that starts with the fence.

use std::time::Duration;

use anyhow::{Result, ensure};
use lockwright::{Client, LockError};

mod support;

#[tokio::main]
async fn main() -> Result<()> {
    let client_a = Client::connect(support::url()).await?;
    let client_b = Client::connect(support::url()).await?;

    // `max_hold` simulates a lease that expires while A is paused.
    let stale = client_a.lock("document").max_hold(Duration::from_millis(100)).await?;
    println!("A acquired the lock with token {}", stale.token());

    let guard = client_b.lock("document").await?;
    println!("B acquired the lock with token {}", guard.token());
    client_b.fenced("document").set(guard.token(), "written by B").await?;

    let document = client_a.fenced("document");
    let write = document.set(stale.token(), "written by A").await;
    ensure!(
        write == Err(LockError::Lost),
        "a stale write returned {write:?}"
    );
    println!(
        "A's write was rejected; the document is {:?}",
        document.peek().await?
    );

    // A check in the write alone would let A commit between B's read and B's write.
    println!("\nIn SQL, raise a token column before you read. A stale holder updates no row:");
    println!("UPDATE document SET token = $1 WHERE id = 42 AND token <= $1");
    guard.unlock().await?;
    Ok(())
}
