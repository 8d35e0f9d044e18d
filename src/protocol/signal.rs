//! The labels of the tickets that only carry a message from one client to another.

/// A load tells a waiting writer that it is making progress.
pub const HEARTBEAT: &str = "lockwright:loading";

/// Starts the label of a probe, which detects a cycle.
pub const PROBE_PREFIX: &str = "lockwright:probe:";

pub fn is_signal(label: &str) -> bool {
    label == HEARTBEAT || label.starts_with(PROBE_PREFIX)
}
