//! Scheduled job runners through the faults of a real server. `tests/engine` has their rules.

mod faults;
mod soak;
