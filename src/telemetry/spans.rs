//! The spans and timings of a wait and of a hold.

use std::borrow::Cow;
#[cfg(feature = "metrics")]
use std::time::Instant;

use tracing::field::Empty;
use tracing::span::Entered;
use tracing::{Span, debug_span};

use super::TARGET;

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
    /// `names` is called only if the span is enabled, or if no subscriber is set and another crate, such
    /// as sqlx, has enabled tracing's `log` feature.
    pub fn new<'a>(names: impl Fn() -> Cow<'a, str>) -> Self {
        #[cfg(feature = "metrics")]
        metrics::gauge!("lockwright_waiting").increment(1);
        Self {
            span: debug_span!(target: TARGET, "wait", lock = &*names(), outcome = Empty),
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
    span: Span,
    #[cfg(feature = "metrics")]
    started: Instant,
}

impl HoldSpan {
    /// `token` is called only if the span is enabled.
    pub fn new(lock: &str, token: impl Fn() -> i64) -> Self {
        Self {
            span: debug_span!(target: TARGET, "hold", lock, token = token()),
            #[cfg(feature = "metrics")]
            started: Instant::now(),
        }
    }

    pub fn span(&self) -> Span {
        self.span.clone()
    }

    /// Adds the lock and the token to the application's events.
    pub fn enter(&self) -> Entered<'_> {
        self.span.enter()
    }
}

#[cfg(feature = "metrics")]
impl Drop for HoldSpan {
    fn drop(&mut self) {
        metrics::histogram!("lockwright_hold_seconds").record(self.started.elapsed());
    }
}
