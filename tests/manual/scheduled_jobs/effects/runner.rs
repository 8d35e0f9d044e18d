//! The loop of `examples/invoice_runner.rs` on two hosts. It finishes the job after each fault.
//!
//! Slots follow the wall clock, so `tests/examples` checks the timer and the signals.

use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use anyhow::{Result, bail};
use futures_util::FutureExt;
use lockwright::{Client, Lock, current_slot};
use support::failures::{Failure, run_each};
use tokio::time::{pause, sleep, timeout};
use tokio_util::sync::CancellationToken;

use super::SCENARIO_LIMIT;
use super::invoices::{BATCH, Effects, Host, Invoices, Ledger};
use super::scenario::{LEASE, until};
use crate::hosts;

const PERIOD: Duration = Duration::from_secs(60);
const RETRY_DELAY: Duration = Duration::from_secs(5);
/// Ends a step whose database has gone silent. Keep it above the `statement_timeout`.
const STEP_LIMIT: Duration = Duration::from_secs(8);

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

// End of the copies.

/// Calls `fault` within a write of the first host, and returns once every invoice is marked.
/// `stop_first` drops the loop of that host.
async fn run_through(
    stop_first: &CancellationToken,
    fault: impl AsyncFnOnce(&Arc<Ledger>, &[Client]) -> Result<()>,
) -> Result<Effects> {
    let (hosts, ledger) = (hosts().await?, Ledger::new(BATCH));
    let run = async |client: &Client, host| {
        run_every_slot(&client.lock("invoices"), &ledger.open(host)).await
    };
    let first = stop_first.run_until_cancelled(run(&hosts[0], Host::First));
    let second = async {
        until(|| ledger.is_paused()).await;
        run(&hosts[1], Host::Second).await
    };
    let test = async {
        until(|| ledger.is_paused()).await;
        sleep(Duration::from_secs(1)).await; // for the second host to queue
        fault(&ledger, &hosts).await?;
        until(|| ledger.effects().missing == 0).await;
        Ok(ledger.effects())
    };
    tokio::select! {
        Some(result) = first => bail!("the first runner has ended: {result:?}"),
        result = second => bail!("the second runner has ended: {result:?}"),
        effects = timeout(SCENARIO_LIMIT, test) => effects?,
    }
}

#[tokio::test(start_paused = true)]
async fn database_outage_repeats_one_invoice() -> Result<()> {
    let outage = async |ledger: &Arc<Ledger>, _: &[Client]| {
        ledger.set_down(true);
        ledger.resume();
        sleep(2 * LEASE).await;
        ledger.set_down(false);
        Ok(())
    };
    assert_eq!(
        run_through(&CancellationToken::new(), outage).await?.repeated,
        1
    );
    Ok(())
}

#[test]
fn each_failure_repeats_at_most_one_invoice() {
    run_each(&Failure::ALL, async |failure| {
        pause();
        let stop_first = CancellationToken::new();
        let inject = async |ledger: &Arc<Ledger>, hosts: &[Client]| {
            match failure {
                Failure::WorkFails | Failure::WorkPanics => ledger.fail_paused_write(failure),
                Failure::DatabaseRefuses => ledger.fail_paused_write(Failure::WorkFails),
                Failure::WorkHangs => {} // the write stays paused
                Failure::WorkOutlastsLimit => {
                    sleep(STEP_LIMIT).await;
                    ledger.resume();
                }
                Failure::CallerHangsUp => {
                    stop_first.cancel();
                    sleep(STEP_LIMIT / 2).await;
                    ledger.resume();
                }
                Failure::HostIsKilled | Failure::HostGoesSilent => {
                    hosts[0].faults()?.start_outage()
                }
                Failure::RedisRestarts => assert!(hosts[0].faults()?.lose_lock("invoices")),
            }
            Ok(())
        };
        let effects = run_through(&stop_first, inject).await?;
        assert_eq!(
            effects.repeated,
            usize::from(failure != Failure::CallerHangsUp)
        );
        assert!(effects.has_second_run);
        Ok(())
    });
}

#[tokio::test(start_paused = true)]
async fn backend_outage_repeats_nothing() -> Result<()> {
    let outage = async |ledger: &Arc<Ledger>, hosts: &[Client]| {
        let links = [hosts[0].faults()?, hosts[1].faults()?];
        links.iter().for_each(|link| link.start_outage());
        ledger.resume();
        sleep(2 * LEASE).await;
        assert!(ledger.effects().missing > 0);
        links.iter().for_each(|link| link.end_outage());
        Ok(())
    };
    assert_eq!(
        run_through(&CancellationToken::new(), outage).await?.repeated,
        0
    );
    Ok(())
}
