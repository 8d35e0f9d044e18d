//! The manual's functions that no other module includes, with the test's `Invoices` in place of
//! the page's.

use std::time::{Duration, SystemTime};

use anyhow::Result;
use lockwright::{Client, Held, JobRunner, Lock, RwLock};
use tokio::time::timeout;

use super::invoices::Invoices;

extracted!("docs/fair-queues.md", run_in_turn);
extracted!("docs/locks.md", update_config);
extracted!("docs/recipes.md", export, run_for, run_in_pool);
extracted!("docs/scheduled-jobs.md", hourly, purge_sessions);
extracted!("docs/scheduled-jobs.md", send_unsent, schedule_invoices);
extracted!("src/cache/cached.rs", count_down);

// The guide's long job without a runner, as the manual describes it in words.

pub async fn on_schedule(lock: Lock, slot: SystemTime, invoices: &Invoices) -> Result<()> {
    lock.call_once(slot, |_| send_unsent(lock.clone(), invoices.clone()))
        .await
        .map(drop)
}

pub async fn in_queue(queue: Lock, invoices: &Invoices) -> Result<()> {
    queue.call(|_| send_unsent(queue.clone(), invoices.clone())).await
}

pub async fn in_pool(pool: Lock, own: Lock, invoices: &Invoices) -> Result<()> {
    own.call(|_| pool.call(|_| send_unsent(own.clone(), invoices.clone()))).await
}

/// Replaces the library's function, so that a test may run across the full hour.
fn current_slot(_period: Duration) -> Result<SystemTime> {
    Ok(super::forms::slot())
}
