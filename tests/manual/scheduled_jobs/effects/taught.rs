//! The manual's functions that no other module includes, with the test's `Invoices` in place of
//! the page's.

use std::time::{Duration, SystemTime};

use anyhow::Result;
use lockwright::{Client, Held, Lock, RwLock};
use tokio::time::timeout;

use super::invoices::Invoices;

extracted!("docs/fair-queues.md", run_in_turn);
extracted!("docs/locks.md", update_config);
extracted!("docs/recipes.md", export, run_for, run_in_pool);
extracted!("docs/scheduled-jobs.md", hourly, purge_sessions);
extracted!(
    "docs/scheduled-jobs.md",
    send_unsent,
    on_schedule,
    in_queue,
    in_pool
);
extracted!("src/cache/cached.rs", count_down);

/// Replaces the library's function, so that a test may run across the full hour.
fn current_slot(_period: Duration) -> Result<SystemTime> {
    Ok(super::forms::slot())
}
