//! Runs statements on one session, each within a timeout.

use std::io;
use std::time::Duration;

use mysql_async::prelude::{FromRow, Queryable};
use mysql_async::{Conn, Error, Row};
use tokio::time::{Instant, timeout};

use super::error::{self, classify, server_code};
use super::galera;
use super::routing::on_primary;
use crate::backend::policy::ConnectionPolicy;
use crate::protocol::{BackendError, Result};

/// The protocol's limit. Replies are accepted up to this size.
pub const MAX_PACKET_BYTES: usize = 1 << 30;

/// A large statement gets extra time, for an upload at this rate. Renewals wait behind it, so the
/// timeout is at most doubled.
const UPLOAD_BYTES_PER_SECOND: f64 = 1e6;

const MAX_DEADLOCK_RETRIES: usize = 5;

/// Must be dropped after a transient error.
pub struct Connection {
    conn: Conn,
    policy: ConnectionPolicy,
    max_statement_bytes: usize,
    /// The response times of the latest statements.
    response_times: [Duration; 4],
}

impl Connection {
    pub fn new(conn: Conn, policy: ConnectionPolicy) -> Self {
        Self {
            conn,
            policy,
            max_statement_bytes: MAX_PACKET_BYTES,
            response_times: Default::default(),
        }
    }

    /// Refuses statements that do not fit the server's `max_allowed_packet`.
    pub fn limit_packets(&mut self, max_bytes: usize) {
        // The packet also holds a command byte.
        self.max_statement_bytes = max_bytes.saturating_sub(2);
    }

    /// Returns whether other nodes of the server's cluster may accept writes too.
    pub async fn has_several_writers(&mut self) -> Result<bool> {
        Ok(galera::has_several_writers(
            &self.read(galera::VARIABLES).await?,
        ))
    }

    /// Returns the shortest recent response time, which ignores an occasional slow statement.
    pub fn round_trip_time(&self) -> Duration {
        self.response_times.into_iter().min().unwrap_or_default()
    }

    /// Runs a `SELECT` or `SHOW` and returns its rows.
    pub async fn read<T: FromRow>(&mut self, sql: &str) -> Result<Vec<T>> {
        self.query(&on_primary(sql)).await
    }

    /// Runs one or more statements and returns all their rows.
    pub async fn query<T: FromRow>(&mut self, sql: &str) -> Result<Vec<T>> {
        // The server would close the connection, which looks like a transient error.
        if sql.len() > self.max_statement_bytes {
            return Err(BackendError::permanent(format!(
                "the request has {} bytes once encoded, and the server accepts {} \
                 (use a smaller value or raise max_allowed_packet)",
                sql.len(),
                self.max_statement_bytes
            )));
        }
        let mut result = self.execute(sql).await;
        for _ in 0..MAX_DEADLOCK_RETRIES {
            if result.as_ref().err().and_then(server_code) != Some(error::DEADLOCK) {
                break;
            }
            result = self.execute(sql).await;
        }
        decode_rows(result.map_err(classify)?)
    }

    /// Runs a statement once. Each row restarts the timeout.
    pub async fn execute(&mut self, sql: &str) -> Result<Vec<Row>, Error> {
        let upload = Duration::from_secs_f64(sql.len() as f64 / UPLOAD_BYTES_PER_SECOND);
        let response_timeout = self.policy.response_timeout();
        let limit = response_timeout + upload.min(response_timeout);
        let sent_at = Instant::now();
        let mut result = within(limit, self.conn.query_iter(sql)).await?;
        self.response_times.rotate_right(1);
        self.response_times[0] = sent_at.elapsed();
        self.policy.observe_round_trip(self.response_times[0]);
        let mut rows = Vec::new();
        loop {
            match within(limit, result.next()).await? {
                Some(row) => rows.push(row),
                None if result.is_empty() => break,
                None => {}
            }
        }
        within(limit, result.drop_result()).await?;
        Ok(rows)
    }
}

pub fn decode_rows<T: FromRow>(rows: impl IntoIterator<Item = Row>) -> Result<Vec<T>> {
    let decoded: Result<_, _> = rows.into_iter().map(T::from_row_opt).collect();
    decoded.map_err(|_| {
        BackendError::permanent(
            "unexpected row (check that no other program writes to the lockwright_* tables)",
        )
    })
}

async fn within<T>(
    limit: Duration,
    step: impl Future<Output = Result<T, Error>>,
) -> Result<T, Error> {
    timeout(limit, step)
        .await
        .map_err(|_| io::Error::new(io::ErrorKind::TimedOut, "request timed out"))?
}
