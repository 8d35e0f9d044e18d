//! The behaviour that users can rely on, checked on every backend.
//!
//! There is one module per primitive. A case is an `async fn(&Backend) -> Result` that uses only
//! the public API. Start at [`matrix`], which lists the cases and backends and generates a test for
//! each pair. No pair is skipped: a backend that lacks a feature must refuse it with an error.
//! Tests that need no particular backend are in `tests/engine`.
//!
//! Filter by backend or primitive: `cargo test --test conformance memory::rw_lock`. The
//! backends that need a server also need `-- --include-ignored`.

use std::time::Duration;

mod matrix;
mod runner;

mod admin;
mod blocked_workers;
mod cache;
mod cancellation;
mod client;
mod close;
mod detach;
mod election;
mod exit;
mod fail_fast;
mod fair_lock;
mod fenced;
mod identity;
mod job_runners;
mod keep_for;
mod label;
mod lease;
mod lock;
mod mixed_locks;
mod multi_lock;
mod outages;
mod permits;
mod reentrancy;
mod rw_lock;
mod scoped;
mod semaphore;
mod slots;
mod to_completion;

const MILLI: Duration = Duration::from_millis(1);
const SECOND: Duration = Duration::from_secs(1);
const HOUR: Duration = Duration::from_secs(60 * 60);

type Result<T = ()> = anyhow::Result<T>;
