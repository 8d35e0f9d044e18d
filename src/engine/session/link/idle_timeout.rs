//! Keeps a caller's timeout while the backend does not respond.
//!
//! A wait for a contended lock ends at its deadline by itself. A request does not: each backend has
//! its own response timeout, and most requests are retried for `unavailable_after`. So the whole of a
//! timed operation runs under one limit, whatever requests it consists of.
//!
//! The limit applies only while the client gets no reply at all. A backend that is working through a
//! backlog is not unavailable, and cancelling its requests would only add releases to the backlog.
//!
//! Nor is a server that waits for its holders after a loss of data. A timeout then ends on time, with
//! that reason, but a single attempt has no time of its own to keep, and waits for its answer. If that
//! server vanishes before the deadline, the time that it has spent waiting counts as idle.

use std::ops::Deref;
use std::time::Duration;

use tokio::time::{Instant, sleep};

use crate::error::LockError;
use crate::protocol::{Backend, BackendError};
use crate::sync::atomic::{AtomicU64, Ordering::Relaxed};

/// The idle time is counted in checks, so that a pause of this process counts as only one.
const CHECK_INTERVAL: Duration = Duration::from_millis(250);
const IDLE_CHECKS: u32 = 10;

/// How long before the deadline the checks begin.
const LEAD_TIME: Duration = Duration::from_secs(1);

/// Counts the replies to callers' requests, and to the releases of a closing client.
#[derive(Default)]
pub struct Replies(AtomicU64);

impl Replies {
    pub fn count(&self) {
        self.0.fetch_add(1, Relaxed);
    }

    pub fn total(&self) -> u64 {
        self.0.load(Relaxed)
    }

    /// Completes when `deadline` has passed and the backend has stopped replying.
    pub async fn idle_timeout(
        &self,
        deadline: Instant,
        is_single_attempt: bool,
        backend: &dyn Backend,
        names: &[impl Deref<Target: AsRef<str>>],
    ) -> LockError {
        if let Some(delay) = (deadline - Instant::now()).checked_sub(LEAD_TIME) {
            sleep(delay).await;
        }
        let mut idle_checks = 0;
        while idle_checks < IDLE_CHECKS {
            let replies = self.0.load(Relaxed);
            sleep(CHECK_INTERVAL).await;
            if names.iter().any(|name| backend.is_recovering((**name).as_ref())) {
                if is_single_attempt {
                    idle_checks = 0;
                } else if deadline <= Instant::now() {
                    return BackendError::recovering().into();
                } else {
                    idle_checks += 1;
                }
            } else if self.0.load(Relaxed) != replies
                && names.iter().all(|name| backend.accepts_requests_for((**name).as_ref()))
            {
                // On a cluster, the replies may all come from other shards.
                idle_checks = 0;
            } else {
                idle_checks += 1;
            }
        }
        LockError::Unavailable(format!("no reply for {:?}", CHECK_INTERVAL * IDLE_CHECKS))
    }
}
