//! `examples/invoice_runner.rs` on two hosts, which finish the job after each fault. `tests/examples`
//! checks the signals.

use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Result, bail};
use lockwright::{Client, JobRunner, Lock};
use support::failures::{Failure, run_each};
use tokio::time::{pause, sleep, timeout};
use tokio_util::sync::CancellationToken;

use super::invoices::{BATCH, BEFORE_FAULT, Effects, Host, Invoices, Ledger};
use super::scenario::{LEASE, until};
use super::{SCENARIO_LIMIT, taught};
use crate::recipes::hosts;
use crate::scheduled_jobs::reports::shut_down;

extracted!("examples/invoice_runner.rs", PERIOD, STEP_LIMIT);
extracted!("examples/invoice_runner.rs", schedule_invoices, send_unsent);

/// Returns only if the runner cannot start.
async fn run(client: &Client, invoices: Invoices, stop: &CancellationToken) -> Result<()> {
    let _runner = schedule_invoices(client, invoices)?;
    stop.cancelled().await;
    client.close().await;
    pending().await
}

/// Calls `fault` within a write of the first host, and returns once every invoice is marked.
async fn run_through(
    stop_first: &CancellationToken,
    fault: impl AsyncFnOnce(&Arc<Ledger>, &[Client]) -> Result<()>,
) -> Result<Effects> {
    let (hosts, ledger) = (hosts().await?, Ledger::new(BATCH));
    let first = run(&hosts[0], ledger.open(Host::First), stop_first);
    let second = async {
        until(|| ledger.is_paused()).await;
        run(
            &hosts[1],
            ledger.open(Host::Second),
            &CancellationToken::new(),
        )
        .await
    };
    let test = async {
        until(|| ledger.is_paused()).await;
        sleep(Duration::from_secs(1)).await; // for the second host to queue
        fault(&ledger, &hosts).await?;
        until(|| ledger.effects().missing == 0).await;
        Ok(ledger.effects())
    };
    tokio::select! {
        result = first => bail!("the first runner has ended: {result:?}"),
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
    let effects = run_through(&CancellationToken::new(), outage).await?;
    assert_eq!(effects.repeated, 1);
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
    let effects = run_through(&CancellationToken::new(), outage).await?;
    assert_eq!(effects.repeated, 0);
    Ok(())
}

/// The guide's own long job, under the guide's `shut_down`.
#[tokio::test(start_paused = true)]
async fn shutdown_ends_a_long_job_between_two_writes() -> Result<()> {
    let (hosts, ledger) = (hosts().await?, Ledger::new(BATCH));
    let first = taught::schedule_invoices(&hosts[0], ledger.open(Host::First))?;
    timeout(Duration::from_secs(3700), until(|| ledger.is_paused())).await?;
    let _second = taught::schedule_invoices(&hosts[1], ledger.open(Host::Second))?;
    tokio::join!(shut_down(hosts[0].clone(), first), async {
        sleep(STEP_LIMIT).await;
        ledger.resume();
    });
    timeout(LEASE / 2, until(|| ledger.effects().missing == 0)).await?;
    let continued = Effects {
        by_first_host: BEFORE_FAULT + 1,
        has_second_run: true,
        ..Effects::default()
    };
    assert_eq!(ledger.effects(), continued);
    Ok(())
}
