//! Polls for handoffs behind a transaction pooler, which drops their notifications.
//!
//! One read serves all of a client's waiters, at the times that the [`schedule`] sets. A poll decides
//! nothing: a waiter that it wakes confirms the grant itself.

mod schedule;

use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::sync::Notify;
use tokio::time::{Instant, timeout_at};

use self::schedule::{Front, Schedule};
use super::connection::Connection;
use super::events::EventSink;
use crate::protocol::{Event, Operation, Reply, Request};
use crate::sync::MutexExt;

/// For a space-separated list of tickets, returns each that is no longer queued, and
/// `<ticket> <position> <age in ms of the latest hold>` for the first of the others in each queue.
///
/// Read holds have no age here, because a cache releases even an old one as soon as a writer waits.
const POLL: &str = "
    WITH own AS (
        SELECT id, lock, place, place IS NOT NULL AND token IS NULL AS is_queued
        FROM unnest(string_to_array($1, ' ')) id LEFT JOIN lockwright.ticket ON ticket = id
    )
    (SELECT id FROM own WHERE NOT is_queued ORDER BY place)
    UNION ALL
    SELECT concat_ws(' ', id,
        count(*) FILTER (WHERE token IS NULL AND other.place < front.place),
        greatest(0, 1000 * extract(epoch FROM clock_timestamp() - max(since)
            FILTER (WHERE token IS NOT NULL AND (permits, total) <> (1, 1000000000))))::bigint)
    FROM (SELECT DISTINCT ON (lock) * FROM own WHERE is_queued ORDER BY lock, place) front
    JOIN lockwright.ticket other USING (lock)
    GROUP BY id";

pub struct Handoffs {
    connection: Arc<Connection>,
    events: EventSink,
    schedule: Mutex<Schedule>,
    rescheduled: Notify,
}

impl Handoffs {
    pub fn new(connection: Arc<Connection>, events: EventSink) -> Self {
        Self {
            connection,
            events,
            schedule: Mutex::new(Schedule::new()),
            rescheduled: Notify::new(),
        }
    }

    /// Forgets a waiter that leaves, whether or not its release succeeds.
    pub fn on_request(&self, operation: Operation, request: &Request) {
        if operation == Operation::Release {
            self.schedule.lock_unpoisoned().forget(request);
        }
    }

    pub fn on_reply(
        &self,
        operation: Operation,
        request: &Request,
        reply: Reply,
        sent_at: Instant,
    ) {
        let mut schedule = self.schedule.lock_unpoisoned();
        match (operation, reply) {
            (_, Reply::Queued { position }) if self.connection.is_shared() => {
                schedule.on_queued(request, position, sent_at.elapsed());
            }
            (Operation::Acquire, Reply::Granted(_)) => schedule.on_granted(request),
            (Operation::Release, _) => schedule.on_released(request),
            _ => return,
        }
        if schedule.waits_for(&request.lock) {
            self.rescheduled.notify_one();
        }
    }

    /// Runs until it is dropped.
    pub async fn run(self: Arc<Self>) {
        loop {
            let next_poll = self.schedule.lock_unpoisoned().next_poll();
            match next_poll {
                Some(time) if time <= Instant::now() => self.poll().await,
                Some(time) => drop(timeout_at(time, self.rescheduled.notified()).await),
                None => self.rescheduled.notified().await,
            }
        }
    }

    async fn poll(&self) {
        let locks = self.schedule.lock_unpoisoned().begin_poll();
        let tickets = Vec::from_iter(locks.keys().map(|ticket| &**ticket)).join(" ");
        let sent_at = Instant::now();
        let rows = self.connection.list(POLL, &[&tickets]).await;

        let mut schedule = self.schedule.lock_unpoisoned();
        let Ok(rows) = rows else {
            return schedule.on_failed_poll(locks.values());
        };
        schedule.end_poll(sent_at.elapsed());
        for row in &rows {
            let (ticket, front) = row.split_once(' ').unwrap_or((row, ""));
            let Some((ticket, lock)) = locks.get_key_value(ticket) else {
                continue;
            };
            if let Some(front) = parse_front(front) {
                schedule.on_front(lock, ticket, front);
            } else if schedule.on_dequeued(lock, ticket) {
                let (lock, ticket) = (lock.clone(), ticket.clone());
                self.events.send(Event::Recheck { lock, ticket });
            }
        }
        for lock in locks.values() {
            schedule.poll_again_unless_front_is_known(lock);
        }
    }
}

fn parse_front(text: &str) -> Option<Front> {
    let (position, age) = text.split_once(' ')?;
    Some(Front {
        position: position.parse().ok()?,
        hold_age: Duration::from_millis(age.parse().ok()?),
    })
}
