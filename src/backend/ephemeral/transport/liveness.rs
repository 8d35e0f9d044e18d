//! Distinguishes an unresponsive server from a slow one.
//!
//! A connection that has had no reply for a quarter of the response timeout gets a heartbeat.

use std::sync::Mutex;
use std::time::Duration;

use tokio::time::{Instant, sleep};

use crate::protocol::BackendError;
use crate::sync::MutexExt;

/// When a connection last received a reply to any request.
pub struct Liveness {
    last_reply: Mutex<Instant>,
}

impl Liveness {
    pub fn new() -> Self {
        Self {
            last_reply: Mutex::new(Instant::now()),
        }
    }

    pub fn record_reply(&self) {
        *self.last_reply.lock_unpoisoned() = Instant::now();
    }

    pub fn idle_time(&self) -> Duration {
        self.last_reply.lock_unpoisoned().elapsed()
    }

    /// Sends heartbeats while the connection is idle. Returns once neither a heartbeat nor any
    /// other request has been answered for `response_timeout`.
    pub async fn monitor<F: Future>(
        &self,
        response_timeout: Duration,
        heartbeat: impl Fn() -> F,
    ) -> BackendError {
        loop {
            self.idle_for(response_timeout / 4).await;
            tokio::select! {
                biased;
                _ = heartbeat() => {}
                () = self.idle_for(response_timeout) => {
                    return BackendError::transient(format!("no reply for {response_timeout:?}"));
                }
            }
        }
    }

    /// Completes after the next period of this length without a reply.
    async fn idle_for(&self, period: Duration) {
        let mut remaining = period;
        while !remaining.is_zero() {
            sleep(remaining).await;
            remaining = period.saturating_sub(self.idle_time());
        }
    }
}
