//! A complete runner for a long scheduled job. Start it on every host: one sends the invoices, and
//! another continues if that one fails or stops.
//!
//! It runs until Ctrl-C or SIGTERM, and can start while Redis is down.

use std::collections::BTreeSet;
use std::panic::AssertUnwindSafe;
use std::sync::{Arc, Mutex};
use std::time::{Duration, SystemTime};

use anyhow::{Result, bail};
use futures_util::FutureExt;
use lockwright::{Client, Lock, current_slot};
use tokio::signal::unix::{SignalKind, signal};
use tokio::time::{sleep, timeout};

mod support;

/// Slots are multiples of this since the Unix epoch, so a period of a day begins at midnight UTC.
const PERIOD: Duration = Duration::from_secs(60);
const RETRY_DELAY: Duration = Duration::from_secs(5);
/// Ends a step whose database has gone silent. Keep it above the `statement_timeout`, and below
/// `unavailable_after` (10 s by default), which is how long `close` waits for a write.
const STEP_LIMIT: Duration = Duration::from_secs(8);

#[tokio::main]
async fn main() -> Result<()> {
    let mut interrupt = signal(SignalKind::interrupt())?;
    let mut terminate = signal(SignalKind::terminate())?;
    let client = Client::connect(support::url()).lazy()?; // does not wait for the server
    let (lock, invoices) = (client.lock("invoices"), Invoices::new());
    let result = tokio::select! {
        biased; // starts no write after a signal
        _ = interrupt.recv() => Ok(()),
        _ = terminate.recv() => Ok(()),
        result = run_every_slot(&lock, &invoices) => result,
    };
    client.close().await; // waits for the current write, and then releases the lock
    println!("stopped");
    result
}

/// Starts with the current slot, which catches up on a run that every host has missed.
async fn run_every_slot(lock: &Lock, invoices: &Invoices) -> Result<()> {
    loop {
        let slot = current_slot(PERIOD)?;
        let job = |_| catch_panic(send_unsent(lock, invoices));
        while let Err(error) = lock.call_once(slot, job).await {
            eprintln!("the job has failed, and will be retried: {error:#}");
            sleep(RETRY_DELAY).await;
        }
        println!("the slot is completed");
        // After a run that has outlasted its period, the latest slot starts at once.
        let until_next = (slot + PERIOD).duration_since(SystemTime::now());
        sleep(until_next.unwrap_or_default()).await;
    }
}

/// Otherwise one invoice that panics would end the runner on every host. Unlike a spawned task,
/// the job still stops when its caller is dropped.
async fn catch_panic(job: impl Future<Output = Result<()>>) -> Result<()> {
    let outcome = AssertUnwindSafe(job).catch_unwind().await;
    outcome.unwrap_or_else(|_| bail!("the job has panicked"))
}

/// Ends at the first error, so that an outage neither repeats many invoices nor completes the slot.
async fn send_unsent(lock: &Lock, invoices: &Invoices) -> Result<()> {
    for id in timeout(STEP_LIMIT, invoices.unsent()).await?? {
        let write = invoices.clone().send_and_mark(id);
        lock.call_to_completion(async |_| timeout(STEP_LIMIT, write).await?).await?;
    }
    Ok(())
}

/// Stands in for the database that all hosts share. Here, each process has its own.
///
/// On PostgreSQL, set `idle_in_transaction_session_timeout` above [`STEP_LIMIT`]. Otherwise a host
/// that goes silent within a transaction keeps its rows locked for hours.
#[derive(Clone)]
struct Invoices {
    unsent: Arc<Mutex<BTreeSet<u64>>>,
}

impl Invoices {
    fn new() -> Self {
        let unsent = Arc::new(Mutex::new((1..=5).collect()));
        Self { unsent }
    }

    async fn unsent(&self) -> Result<Vec<u64>> {
        Ok(self.unsent.lock().unwrap().iter().copied().collect())
    }

    /// A rejected invoice is marked too, or it would block all later ones. An error of the database
    /// is always returned, because it aborts the transaction.
    async fn send_and_mark(self, id: u64) -> Result<()> {
        match send(id).await? {
            Delivery::Accepted => self.mark(id, "sent").await,
            Delivery::Rejected => self.mark(id, "undeliverable").await,
        }
    }

    async fn mark(&self, id: u64, status: &str) -> Result<()> {
        self.unsent.lock().unwrap().remove(&id);
        println!("marked invoice {id} as {status}");
        Ok(())
    }
}

enum Delivery {
    Accepted,
    /// No retry can succeed, as for an address that does not exist.
    Rejected,
}

/// Stands in for a mail service. A fault can repeat a call, so pass `id` as its idempotency key.
async fn send(id: u64) -> Result<Delivery> {
    println!("sending invoice {id}");
    sleep(Duration::from_millis(300)).await;
    Ok(match id {
        3 => Delivery::Rejected,
        _ => Delivery::Accepted,
    })
}
