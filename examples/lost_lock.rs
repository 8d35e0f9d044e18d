//! A lost lease: holder A is paused, B acquires the lock, and A's work is cancelled when it resumes.

use std::sync::mpsc;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::Result;
use lockwright::Client;
use tokio::sync::oneshot;

mod support;

fn log(start: Instant, message: &str) {
    println!("{:>4} ms  {message}", start.elapsed().as_millis());
}

/// Blocking this single-threaded runtime also stops its watchdog, like pausing a process.
#[tokio::main(flavor = "current_thread")]
async fn paused_holder(
    start: Instant,
    acquired: oneshot::Sender<()>,
    resume: mpsc::Receiver<()>,
) -> Result<()> {
    let client = Client::connect(support::url()).lease(Duration::from_secs(1)).await?;
    let work = client.lock("report").with(async |_| {
        log(start, "A acquired the lock");
        let _ = acquired.send(());
        let _ = resume.recv(); // blocks until B has the lock
        log(start, "A resumed");
        tokio::task::yield_now().await; // the work is cancelled here
        log(start, "A finished");
    });
    let error = work.await.expect_err("the lease should have expired");
    log(start, &format!("A failed: {error}"));
    Ok(())
}

#[tokio::main]
async fn main() -> Result<()> {
    let start = Instant::now();
    let (acquired_tx, acquired_rx) = oneshot::channel();
    let (resume_tx, resume_rx) = mpsc::channel();
    let holder = thread::spawn(move || paused_holder(start, acquired_tx, resume_rx));
    acquired_rx.await?;

    let client = Client::connect(support::url()).await?;
    let guard = client.lock("report").await?;
    log(start, "B acquired the lock");
    resume_tx.send(())?;
    holder.join().expect("the holder should not panic")?;
    guard.unlock().await?;
    Ok(())
}
