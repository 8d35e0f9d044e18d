//! Deletes unused rows.

use std::time::Duration;

use tokio::time::Instant;

use super::connection::Connection;
use crate::protocol::Result;

/// How long unused rows and unacknowledged events are kept. It exceeds the session's idle timeout,
/// so a client that was paused for long enough to miss an event has to reconnect.
const RETENTION: Duration = Duration::from_secs(90);
const INTERVAL: Duration = Duration::from_secs(10);
const DELAY_AFTER_FAILURE: Duration = Duration::from_secs(60);
const MAX_ROWS: usize = 200;

/// Kept across reconnects, so that a sweep that always fails cannot break every new session.
pub struct Sweeper {
    due_at: Instant,
}

impl Sweeper {
    pub fn new() -> Self {
        Self {
            due_at: Instant::now(),
        }
    }

    pub fn due_at(&self) -> Instant {
        self.due_at
    }

    pub async fn run(&mut self, connection: &mut Connection) -> Result<()> {
        let sql = format!(
            "CALL lockwright_sweep_v1({}, {MAX_ROWS})",
            RETENTION.as_micros()
        );
        let started = Instant::now();
        let deleted = connection.query::<usize>(&sql).await;
        let pause = match deleted.as_deref() {
            // A backlog gets half of the session's time.
            Ok(&[rows]) if rows >= MAX_ROWS => started.elapsed(),
            Ok(_) => INTERVAL,
            Err(error) => {
                tracing::warn!("cannot delete unused rows from the lockwright tables: {error}");
                DELAY_AFTER_FAILURE
            }
        };
        self.due_at = Instant::now() + pause;
        deleted.map(drop)
    }
}
