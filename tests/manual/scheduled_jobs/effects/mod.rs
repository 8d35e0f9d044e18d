//! Tests the manual's advice by its effects: each taught form against each fault.
//!
//! The counts must be exactly those that `docs/queue-reference.md` admits. To teach a new form, add it
//! to [`forms`].

use std::time::Duration;

use anyhow::{Context, Result};
use forms::{Form, Shape};
use futures_util::{StreamExt, TryStreamExt, stream};
use invoices::{BATCH, BEFORE_FAULT, Effects};
use scenario::Fault;
use support::failures::{Failure, run_each};
use tokio::task::LocalSet;
use tokio::time::timeout;

mod forms;
mod invoices;
mod limits;
mod long_jobs;
mod runner;
mod scenario;
mod taught;

/// A scenario that takes this long has hung.
const SCENARIO_LIMIT: Duration = Duration::from_secs(180);
const CONCURRENT_SCENARIOS: usize = 8;

async fn measure(form: &Form, fault: Fault) -> Result<Effects> {
    let effects = async { timeout(SCENARIO_LIMIT, scenario::run(form, fault)).await? };
    let effects = LocalSet::new().run_until(effects).await;
    effects.with_context(|| format!("{}, {fault:?}", form.name))
}

async fn check_taught_forms(fault: Fault) -> Result<()> {
    let mut forms = forms::taught();
    forms.retain(|form| form.takes_lock || fault != Fault::MaxHold);
    let check = |form: Form| async move {
        let effects = measure(&form, fault).await?;
        assert_eq!(
            effects,
            limits::admitted(&form, fault),
            "{}, {fault:?}",
            form.name
        );
        Ok(())
    };
    stream::iter(forms)
        .map(Ok)
        .try_for_each_concurrent(CONCURRENT_SCENARIOS, check)
        .await
}

/// The form must pass neither as a short job nor as a long one.
async fn reject_whole_job_within_call_once(fault: Fault, repeated: usize) -> Result<()> {
    for shape in [Shape::ShortJob, Shape::LongJob] {
        let form = forms::whole_job_within_call_once(shape);
        let effects = measure(&form, fault).await?;
        assert_ne!(effects, limits::admitted(&form, fault), "{fault:?}");
        let has_run_again = effects.by_first_host == BATCH && effects.has_second_run;
        assert!(
            has_run_again && effects.repeated == repeated,
            "{fault:?}: {effects:?}"
        );
    }
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn dropped_caller() -> Result<()> {
    check_taught_forms(Failure::CallerHangsUp.into()).await
}

#[tokio::test(start_paused = true)]
async fn stop() -> Result<()> {
    check_taught_forms(Fault::Stop).await
}

#[tokio::test(start_paused = true)]
async fn stop_during_slow_write() -> Result<()> {
    check_taught_forms(Fault::StopDuringSlowWrite).await
}

#[tokio::test(start_paused = true)]
async fn failed_write() -> Result<()> {
    check_taught_forms(Failure::WorkFails.into()).await
}

#[tokio::test(start_paused = true)]
async fn panic_in_write() -> Result<()> {
    check_taught_forms(Failure::WorkPanics.into()).await
}

#[tokio::test(start_paused = true)]
async fn hung_write() -> Result<()> {
    check_taught_forms(Failure::WorkHangs.into()).await
}

#[tokio::test(start_paused = true)]
async fn write_outlasts_its_limit() -> Result<()> {
    check_taught_forms(Failure::WorkOutlastsLimit.into()).await
}

#[tokio::test(start_paused = true)]
async fn cut_off() -> Result<()> {
    check_taught_forms(Fault::CutOff).await
}

#[tokio::test(start_paused = true)]
async fn max_hold() -> Result<()> {
    check_taught_forms(Fault::MaxHold).await
}

#[tokio::test(start_paused = true)]
async fn outage() -> Result<()> {
    check_taught_forms(Fault::Outage).await
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn restart_of_redis() -> Result<()> {
    check_taught_forms(Failure::RedisRestarts.into()).await?;
    reject_whole_job_within_call_once(Fault::Restart, BATCH - BEFORE_FAULT).await
}

#[test]
#[ignore = "needs Redis"]
fn crash() {
    let crashes = [Failure::HostIsKilled, Failure::HostGoesSilent];
    run_each(&crashes, async |failure| {
        check_taught_forms(failure.into()).await
    });
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn slow_link() -> Result<()> {
    check_taught_forms(Fault::SlowLink).await
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn lost_request() -> Result<()> {
    check_taught_forms(Fault::LostRequest).await
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn lost_reply() -> Result<()> {
    check_taught_forms(Fault::LostReply).await
}

#[tokio::test(start_paused = true)]
async fn whole_job_within_call_once_is_rejected() -> Result<()> {
    for fault in [Fault::DroppedCaller, Fault::Stop] {
        reject_whole_job_within_call_once(fault, 0).await?;
    }
    for fault in [Fault::CutOff, Fault::MaxHold] {
        reject_whole_job_within_call_once(fault, BATCH - BEFORE_FAULT).await?;
    }
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn bare_guard_is_rejected() -> Result<()> {
    let effects = measure(&forms::bare_guard(), Fault::DroppedCaller).await?;
    assert_eq!((effects.cut_short, effects.repeated), (1, 1));
    Ok(())
}
