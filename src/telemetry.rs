//! Spans, warnings and (with the `metrics` feature) metrics.
//!
//! Names, targets, fields and label values are public API. Owners and credentials never appear.

use std::fmt::Display;
use std::time::Duration;
#[cfg(feature = "metrics")]
use std::time::Instant;

use tracing::field::Empty;
use tracing::{Span, debug_span, warn};

use crate::error::LossReason;

/// Registers the metrics. Counters start at zero, so that Prometheus sees their first increase.
#[cfg(feature = "metrics")]
pub fn describe_metrics() {
    use metrics::{Unit, counter, describe_counter, describe_gauge, describe_histogram};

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
    for reason in [
        LossReason::Expired,
        LossReason::MaxHold,
        LossReason::Forgotten,
    ] {
        counter!("lockwright_lost_total", "reason" => reason.as_str()).increment(0);
    }
    counter!("lockwright_late_renewals_total").increment(0);
    counter!("lockwright_reconnects_total").increment(0);
}

#[derive(Clone, Copy)]
pub enum WaitOutcome {
    Acquired,
    Busy,
    Failed,
    Cancelled,
}

/// Records an acquire, from its creation until it is dropped.
pub struct WaitSpan {
    span: Span,
    pub outcome: WaitOutcome,
    #[cfg(feature = "metrics")]
    started: Instant,
}

impl WaitSpan {
    /// `names` is called only if the span is enabled.
    pub fn new(names: impl Fn() -> String) -> Self {
        #[cfg(feature = "metrics")]
        metrics::gauge!("lockwright_waiting").increment(1);
        Self {
            span: debug_span!("wait", lock = names(), outcome = Empty),
            outcome: WaitOutcome::Cancelled,
            #[cfg(feature = "metrics")]
            started: Instant::now(),
        }
    }
}

impl Drop for WaitSpan {
    fn drop(&mut self) {
        let outcome = match self.outcome {
            WaitOutcome::Acquired => "taken",
            WaitOutcome::Busy => "busy",
            WaitOutcome::Failed => "failed",
            WaitOutcome::Cancelled => "cancelled",
        };
        self.span.record("outcome", outcome);
        #[cfg(feature = "metrics")]
        {
            metrics::gauge!("lockwright_waiting").decrement(1);
            metrics::histogram!("lockwright_wait_seconds", "outcome" => outcome)
                .record(self.started.elapsed());
        }
    }
}

/// Records the lifetime of a guard.
pub struct HoldSpan {
    _span: Span,
    #[cfg(feature = "metrics")]
    started: Instant,
}

impl HoldSpan {
    pub fn new(lock: &str, token: i64) -> Self {
        Self {
            _span: debug_span!("hold", lock, token),
            #[cfg(feature = "metrics")]
            started: Instant::now(),
        }
    }
}

#[cfg(feature = "metrics")]
impl Drop for HoldSpan {
    fn drop(&mut self) {
        metrics::histogram!("lockwright_hold_seconds").record(self.started.elapsed());
    }
}

pub fn lock_lost(lock: &str, token: i64, reason: LossReason) {
    let reason = reason.as_str();
    warn!(lock, token, reason, "the lock is lost");
    #[cfg(feature = "metrics")]
    metrics::counter!("lockwright_lost_total", "reason" => reason).increment(1);
}

pub fn renewal_failed(lock: &str, failure: &impl Display) {
    warn!(lock, %failure, "lease renewal failed; retrying");
    #[cfg(feature = "metrics")]
    metrics::counter!("lockwright_late_renewals_total").increment(1);
}

pub fn release_failed(lock: &str, failure: &impl Display) {
    warn!(lock, %failure, "lock release failed; retrying until the lease ends");
}

/// Why a wait may never end.
#[derive(Clone, Copy)]
pub enum DeadlockCause {
    BareGuard,
    SuspendedSibling,
    OtherClient,
}

pub fn possible_deadlock(lock: &str, cause: DeadlockCause) {
    let explanation = match cause {
        DeadlockCause::BareGuard => {
            "this task waits for a lock that it acquired earlier, which never ends unless another \
             future owns that guard (to re-enter it, use Lock::call, Lock::blocking_call in \
             synchronous code, or acquire both in the scope of one Owner)"
        }
        DeadlockCause::SuspendedSibling => {
            "this task waits for a lock that is held by one of its futures, which it no longer \
             polls (in a loop over a buffered stream, acquire the lock only within the items)"
        }
        DeadlockCause::OtherClient => {
            "this task waits for a lock that its caller holds through another Client (clone one \
             Client, or acquire both in the scope of one Owner)"
        }
    };
    warn!(target: "lockwright::local", lock, "possible deadlock: {explanation}");
}

pub fn owner_not_assigned(lock: &str, failure: &impl Display) {
    warn!(lock, %failure, "the owner can re-enter this lock only in this client");
}

pub fn keep_for_clamped(lock: &str, requested: Duration) {
    warn!(
        lock,
        ?requested,
        "keep_for is clamped to its maximum of 24 hours"
    );
}

pub fn disconnected() {
    #[cfg(feature = "metrics")]
    metrics::counter!("lockwright_reconnects_total").increment(1);
}

#[cfg(feature = "postgres")]
pub fn schema_not_upgraded(reason: &str) {
    warn!(
        reason,
        "cannot upgrade the PostgreSQL schema, continuing with version 1 (have its owner run \
         sql/lock/*.v2.sql and sql/upgrade.v2.sql in one transaction)"
    );
}
