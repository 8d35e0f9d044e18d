//! The three jobs: a recursion that re-enters its lock, data that is mostly read, under a read/write
//! lock or in a cache, and jobs that run in FIFO order.
//!
//! ```sh
//! cargo run --example tour                              # in memory
//! cargo run --example tour -- --url redis://127.0.0.1   # on Redis
//! ```

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering::SeqCst};

use anyhow::{Result, ensure};
use lockwright::{Client, Lock};
use tokio::sync::mpsc;

mod support;

#[tokio::main]
async fn main() -> Result<()> {
    // Each client stands in for a process.
    let web = Client::connect(support::url()).await?;
    let worker = Client::connect(support::url()).await?;

    let total = sum(&web.lock("ledger"), &[1, 2, 3]).await?;
    println!("reentrant lock: 4 nested calls add up to {total}");
    read_write(&web, &worker).await?;
    cache(&web, &worker).await?;
    jobs([&web, &worker]).await?;

    tokio::join!(web.close(), worker.close());
    Ok(())
}

/// Locks the ledger at every level. Only the outermost call sends a request.
async fn sum(ledger: &Lock, entries: &[u32]) -> Result<u32> {
    let work = async |_| match entries {
        [] => Ok(0),
        [first, rest @ ..] => Ok(first + Box::pin(sum(ledger, rest)).await?),
    };
    ledger.call(work).await
}

async fn read_write(one: &Client, other: &Client) -> Result<()> {
    let (here, there) = (one.rw_lock("config"), other.rw_lock("config"));
    let readers = [here.read().await?, there.read().await?];
    let is_excluded = there.write().try_lock().await?.is_none();
    ensure!(is_excluded, "a writer has joined the readers");
    println!(
        "read/write lock: {} readers share it, and exclude a writer",
        readers.len()
    );

    drop(readers);
    let save = async |_| {
        println!("read/write lock: the writer follows them");
        Ok(())
    };
    there.write().call_to_completion(save).await
}

async fn cache(reader: &Client, writer: &Client) -> Result<()> {
    let (database, queries) = (Arc::new(AtomicU32::new(80)), AtomicU32::new(0));
    let prices = reader.cache("prices", 1000);
    let read_price = async || {
        let query = async {
            queries.fetch_add(1, SeqCst);
            anyhow::Ok(database.load(SeqCst))
        };
        prices.get("boots", query).await
    };
    let before = [read_price().await?, read_price().await?];

    // Every cache drops the key before the write starts.
    let write = writer.cache::<u32>("prices", 1000).write("boots");
    let row = database.clone();
    let update = async move |_| {
        row.store(95, SeqCst);
        anyhow::Ok(())
    };
    write.call_to_completion(update).await?;
    let after = read_price().await?;
    println!("cache: read {before:?}, then {after} after a write, in {queries:?} queries");
    Ok(())
}

async fn jobs(runners: [&Client; 2]) -> Result<()> {
    let running = runners[0].fair_lock("jobs").await?;
    let mut jobs = Vec::new();
    for number in 1..=4 {
        let (queued, mut is_queued) = mpsc::unbounded_channel();
        let turn = runners[number % 2].fair_lock("jobs").on_wait(move |_| {
            let _ = queued.send(());
        });
        let job = turn.call_to_completion(async move |_| {
            println!("fair lock: job {number} runs");
            anyhow::Ok(())
        });
        jobs.push(tokio::spawn(job));
        is_queued.recv().await;
    }
    running.unlock().await?;
    for job in jobs {
        job.await??;
    }
    Ok(())
}
