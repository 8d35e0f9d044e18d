//! Spans, log events and metrics.
//!
//! These tests have their own binary because capturing logs changes process-wide state. Events are
//! captured per thread; see [`support::logs`].

use std::time::Duration;

#[cfg(feature = "prometheus")]
mod exported_metrics;
mod logging;
mod outages;
#[cfg(feature = "metrics")]
mod prometheus;
mod runners;
mod self_deadlock;
mod surprises;
mod takeovers;
mod throttling;

const MILLI: Duration = Duration::from_millis(1);
const SECOND: Duration = Duration::from_secs(1);

type Result<T = ()> = anyhow::Result<T>;

/// Returns the lines of this thread that contain `text`.
fn lines_with(text: &str) -> Vec<String> {
    let mut lines = support::logs::thread_lines();
    lines.retain(|line| line.contains(text));
    lines
}
