//! The rules that the client enforces itself, whatever the backend.
//!
//! These are ordinary tests on `memory://`, most of them in virtual time. The few that need a real
//! connection use Redis. What a backend could get wrong belongs in `tests/conformance`, whose
//! modules have the same names.

use std::time::Duration;

mod cache;
mod carry;
mod close;
mod fail_fast;
mod fair_lock;
mod faults;
mod handoff;
mod large_work;
mod lease;
mod limits;
mod mixed_locks;
mod nested_guards;
mod progress;
mod public_types;
mod recursion;
mod runners;
mod runtime;
mod slot_limits;
mod to_completion;

const MILLI: Duration = Duration::from_millis(1);
const SECOND: Duration = Duration::from_secs(1);
const HOUR: Duration = Duration::from_secs(60 * 60);

type Result<T = ()> = anyhow::Result<T>;
