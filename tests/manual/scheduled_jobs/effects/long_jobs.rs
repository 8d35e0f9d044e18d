//! The traps that "Run a long job" warns of, and their remedies.

use std::sync::Arc;

use anyhow::Result;
use futures_util::future::{join_all, try_join_all};
use lockwright::{Client, Lock, LockError};
use tokio::time::{Instant, sleep};
use tokio_util::task::TaskTracker;

use super::forms::{self, Call, Form, slot};
use super::invoices::{
    BAD_INVOICE, BATCH, BEFORE_FAULT, Host, Invoices, Ledger, Rejection, WRITE_TIME,
};
use super::scenario::until;
use super::taught;
use crate::recipes::hosts;

const CHUNK: usize = 8;

/// Returns a connection whose writes never pause.
fn open(ledger: &Arc<Ledger>) -> Invoices {
    ledger.open(Host::Second)
}

async fn run(form: &Form, client: &Client, ledger: &Arc<Ledger>) -> Result<()> {
    let call = Call {
        client: client.clone(),
        tasks: TaskTracker::new(),
        invoices: open(ledger),
        max_hold: None,
    };
    (form.run)(call).await
}

#[tokio::test(start_paused = true)]
async fn failing_invoice_blocks_all_later_ones_in_every_run() -> Result<()> {
    for form in forms::long_jobs() {
        let ledger = Ledger::new(BATCH);
        ledger.reject_bad_invoice(Rejection::ReturnError);
        for host in &hosts().await? {
            assert!(run(&form, host, &ledger).await.is_err(), "{}", form.name);
            assert_eq!(
                ledger.effects().missing,
                BATCH - BAD_INVOICE,
                "{}",
                form.name
            );
        }
    }
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn failure_that_is_recorded_as_progress_blocks_nothing() -> Result<()> {
    for form in forms::long_jobs() {
        let (hosts, ledger) = (hosts().await?, Ledger::new(BATCH));
        ledger.reject_bad_invoice(Rejection::RecordAsProgress);
        try_join_all(hosts.iter().map(|host| run(&form, host, &ledger))).await?;
        let effects = ledger.effects();
        assert_eq!((effects.missing, effects.repeated), (0, 0), "{}", form.name);
    }
    Ok(())
}

async fn skip_errors(lock: &Lock, invoices: &Invoices) -> Result<()> {
    for id in invoices.unsent().await? {
        let _ = lock.call_to_completion(|_| invoices.clone().send_and_mark(id)).await;
    }
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn skipping_errors_in_a_database_outage_completes_the_slot_and_repeats_invoices() -> Result<()>
{
    let (hosts, ledger) = (hosts().await?, Ledger::new(BATCH));
    let (lock, invoices) = (hosts[0].lock("invoices"), ledger.open(Host::First));
    let outage = async {
        until(|| ledger.is_paused()).await;
        ledger.set_down(true);
        ledger.resume();
    };
    let (result, ()) = tokio::join!(
        lock.call_once(slot(), |_| skip_errors(&lock, &invoices)),
        outage
    );
    result?;
    ledger.set_down(false);

    taught::on_schedule(hosts[1].lock("invoices"), slot(), &open(&ledger)).await?;
    assert_eq!(ledger.effects().missing, BATCH - BEFORE_FAULT);
    taught::in_queue(hosts[1].lock("invoices"), &open(&ledger)).await?;
    assert_eq!(ledger.effects().repeated, BATCH - BEFORE_FAULT);
    Ok(())
}

async fn start_together(lock: &Lock, invoices: &Invoices) -> Result<()> {
    let write = |id| lock.call_to_completion(move |_| invoices.clone().send_and_mark(id));
    try_join_all(invoices.unsent().await?.into_iter().map(write)).await.map(drop)
}

#[tokio::test(start_paused = true)]
async fn writes_that_are_started_together_take_turns_and_can_time_out() -> Result<()> {
    let (lock, in_turn) = (
        hosts().await?[0].lock("invoices"),
        BATCH as u32 * WRITE_TIME,
    );
    let (invoices, started) = (open(&Ledger::new(BATCH)), Instant::now());
    lock.call(|_| start_together(&lock, &invoices)).await?;
    assert!(started.elapsed() >= in_turn); // virtual time

    let (lock, invoices) = (lock.timeout(in_turn / 2), open(&Ledger::new(BATCH)));
    let error = lock.call(|_| start_together(&lock, &invoices)).await.unwrap_err();
    assert!(matches!(error.downcast()?, LockError::TimedOut { .. }));
    Ok(())
}

async fn send_in_chunks(lock: Lock, invoices: &Invoices) -> Result<()> {
    let job = async |_| {
        for chunk in invoices.unsent().await?.chunks(CHUNK) {
            // `try_join_all` would cut the other invoices short as soon as one fails.
            let sends = join_all(chunk.iter().map(|id| invoices.clone().send_and_mark(*id)));
            let write = async |_| sends.await.into_iter().collect::<Result<()>>();
            lock.call_to_completion(write).await?;
        }
        Ok(())
    };
    lock.call(job).await
}

#[tokio::test(start_paused = true)]
async fn chunk_is_sent_at_once() -> Result<()> {
    let (ledger, started) = (Ledger::new(BATCH), Instant::now());
    send_in_chunks(hosts().await?[0].lock("invoices"), &open(&ledger)).await?;
    assert_eq!(started.elapsed(), (BATCH / CHUNK) as u32 * WRITE_TIME); // virtual time
    assert_eq!(
        (ledger.effects().missing, ledger.effects().repeated),
        (0, 0)
    );
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn loss_repeats_one_chunk() -> Result<()> {
    let (hosts, ledger) = (hosts().await?, Ledger::new(BATCH));
    let invoices = open(&ledger);
    let take_over = async {
        sleep(WRITE_TIME / 2).await;
        assert!(hosts[0].faults()?.lose_lock("invoices"));
        send_in_chunks(hosts[1].lock("invoices"), &invoices).await
    };
    let (first, second) = tokio::join!(
        send_in_chunks(hosts[0].lock("invoices"), &invoices),
        take_over
    );
    assert!(first.is_err());
    second?;
    assert_eq!(
        (ledger.effects().missing, ledger.effects().repeated),
        (0, CHUNK)
    );
    Ok(())
}
