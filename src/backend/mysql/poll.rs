//! Polls for the client's events and for any client's expired rows.
//!
//! The delay between polls grows by [`BACKOFF_FACTOR`] up to [`MAX_DELAY`], so it adds at most a
//! quarter to a wait. A client without tickets polls every [`IDLE_DELAY`].

use std::collections::BTreeSet;
use std::mem;
use std::sync::Arc;
use std::time::Duration;

use mysql_async::Row;
use tokio::time::Instant;

use super::batch::Command;
use super::config::Config;
use super::connection::decode_rows;
use super::expiry::Expired;
use super::keys::literal;
use super::tickets::Tickets;
use crate::protocol::{Event, Result};

const MIN_DELAY: Duration = Duration::from_millis(1);
/// Added for each waiter ahead, so that only the clients near the head of a queue poll rapidly.
const DELAY_PER_POSITION: Duration = Duration::from_millis(4);
const BACKOFF_FACTOR: f64 = 1.25;
/// The longest delay while the client has a hold or a waiter. It bounds the handoff latency.
const MAX_DELAY: Duration = Duration::from_millis(100);
/// Without tickets, polls only keep the session alive and clean up after other clients.
const IDLE_DELAY: Duration = Duration::from_secs(5);

/// A renewal cannot overtake a poll. On a slow link, a client that only holds locks therefore leaves
/// the connection idle for this many round trips between polls.
const HOLDER_DELAY_ROUND_TRIPS: u32 = 4;

const MAX_EVENTS: usize = 128;
const MAX_EXPIRED: usize = 32;

pub struct Poller {
    last_poll: Instant,
    delay: Duration,
    watched: Option<WatchedQueue>,
    /// Events that were delivered but not acknowledged. The next batch deletes them, which saves
    /// a commit.
    delivered: BTreeSet<u64>,
    expired: BTreeSet<Expired>,
    has_backlog: bool,
}

/// The queue that the client used last. The backoff restarts whenever it advances. Otherwise each
/// waiter would reach the head with a long delay, which would lengthen the others' waits in turn.
struct WatchedQueue {
    lock: Arc<str>,
    position: Option<u64>,
}

impl Poller {
    pub fn new() -> Self {
        Self {
            last_poll: Instant::now(),
            delay: MAX_DELAY,
            watched: None,
            delivered: BTreeSet::new(),
            expired: BTreeSet::new(),
            has_backlog: true,
        }
    }

    pub fn next_poll(&self, tickets: &Tickets, round_trip: Duration) -> Instant {
        let delay = if self.has_backlog {
            Duration::ZERO
        } else if tickets.has_waiters() {
            self.delay
        } else if tickets.is_empty() {
            IDLE_DELAY
        } else {
            self.delay.max(HOLDER_DELAY_ROUND_TRIPS * round_trip).min(IDLE_DELAY)
        };
        self.last_poll + delay
    }

    pub fn poll_now(&mut self) {
        self.has_backlog = true;
    }

    /// Polls soon, and then at a rate that follows the client's position in this lock's queue.
    pub fn watch(&mut self, lock: &Arc<str>) {
        self.watched = Some(WatchedQueue {
            lock: lock.clone(),
            position: None,
        });
        self.delay = MIN_DELAY;
    }

    fn on_position(&mut self, lock: &str, position: u64) {
        if let Some(watched) = &mut self.watched
            && *watched.lock == *lock
            && watched.position.replace(position) != Some(position)
        {
            let ahead = u32::try_from(position).unwrap_or(u32::MAX);
            self.delay = MAX_DELAY.min(MIN_DELAY + DELAY_PER_POSITION * ahead);
        }
    }

    pub fn statement(&self, config: &Config) -> String {
        let client = literal(&config.client_id);
        let watched = match &self.watched {
            Some(queue) => literal(config.keys.qualify(&queue.lock)),
            None => "NULL".to_owned(),
        };

        format!("CALL lockwright_poll_v1({client}, {watched}, {MAX_EVENTS}, {MAX_EXPIRED})")
    }

    /// Processes the statement's result, and returns the events that were not delivered before.
    pub fn on_rows(&mut self, rows: Vec<Row>, config: &Config) -> Result<Vec<Event>> {
        let rows: Vec<(String, String, String, u64)> = decode_rows(rows)?;
        self.last_poll = Instant::now();
        self.delay = self.delay.mul_f64(BACKOFF_FACTOR).min(MAX_DELAY);

        let mut events = Vec::new();
        for (kind, key, subject, number) in rows {
            if kind == "position" {
                self.on_position(config.keys.lock_name(&key).unwrap_or_default(), number);
            } else if kind == "expired" {
                self.expired.insert(Expired {
                    key,
                    client_id: subject,
                });
            } else if self.delivered.insert(number)
                && let Some(lock) = config.keys.lock_name(&key)
            {
                let (lock, ticket) = (lock.into(), subject.into());
                events.push(match &*kind {
                    "wanted" => Event::Contended { lock, ticket },
                    "gone" => Event::Revoked { ticket },
                    _ => Event::Recheck { lock, ticket },
                });
            }
        }
        self.has_backlog = self.needs_batch();
        Ok(events)
    }

    /// Returns whether the acknowledgments cannot wait for the client's next request.
    pub fn needs_batch(&self) -> bool {
        self.delivered.len() >= MAX_EVENTS
    }

    /// If these commands fail, the next poll finds the same events.
    pub fn take_acknowledgments(&mut self) -> impl Iterator<Item = Command> {
        mem::take(&mut self.delivered).into_iter().map(Command::acknowledge)
    }

    pub fn take_expired(&mut self) -> BTreeSet<Expired> {
        mem::take(&mut self.expired)
    }
}
