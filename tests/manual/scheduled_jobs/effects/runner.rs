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
use crate::recipes::hosts;

extracted!(
    "examples/invoice_runner.rs",
    PERIOD,
    RETRY_DELAY,
    STEP_LIMIT
);
extracted!(
    "examples/invoice_runner.rs",
    run_every_slot,
    catch_panic,
    send_unsent
);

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
