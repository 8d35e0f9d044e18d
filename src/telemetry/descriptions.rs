//! The list of metrics. Each is recorded beside the span or message for the same event.

use metrics::{Unit, counter, describe_counter, describe_gauge, describe_histogram};

use crate::error::LossReason;

/// Registers the metrics. Counters start at zero, so that Prometheus sees their first increase.
pub fn describe_metrics() {
    describe_gauge!("lockwright_waiting", "Tasks currently waiting for a lock");
    describe_histogram!(
        "lockwright_wait_seconds",
        Unit::Seconds,
        "Time spent waiting for a lock, by outcome"
    );
    describe_histogram!(
        "lockwright_hold_seconds",
        Unit::Seconds,
        "Time for which locks were held"
    );
    describe_counter!("lockwright_lost_total", "Locks lost while in use");
    describe_counter!(
        "lockwright_late_renewals_total",
        "Lease renewals that failed or timed out"
    );
    describe_counter!(
        "lockwright_reconnects_total",
        "Backend connections that were lost"
    );
    describe_counter!(
        "lockwright_takeovers_total",
        "Locks that a waiter got because the lease of their holder expired"
    );
    describe_counter!("lockwright_jobs_total", "Runs of job runners, by outcome");
    for reason in [
        LossReason::Expired,
        LossReason::MaxHold,
        LossReason::Forgotten,
        LossReason::Unconfirmed,
    ] {
        counter!("lockwright_lost_total", "reason" => reason.as_str()).increment(0);
    }
    counter!("lockwright_late_renewals_total").increment(0);
    counter!("lockwright_reconnects_total").increment(0);
    counter!("lockwright_takeovers_total").increment(0);
}
