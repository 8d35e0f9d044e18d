//! Background work: sweeping expired rows, and polling for what a pooler keeps from holders.
//!
//! A client sweeps when it connects, and then every two leases, up to [`MAX_SWEEP_INTERVAL`].
//! Behind a pooler, it polls for its holds every [`POLL_INTERVAL`]. It assumes one whenever the
//! server sees a different client port than its own, which includes NAT and TCP proxies.
//!
//! A client without holds or requests sends nothing, so it does not keep a serverless database busy.

use std::collections::HashSet;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::sync::Notify;
use tokio::time::sleep;

use super::connection::Connection;
use super::events::EventSink;
use crate::protocol::{Operation, Reply, Result};
use crate::sync::MutexExt;

pub const POLL_INTERVAL: Duration = Duration::from_secs(1);
const TICKETS_PER_POLL: usize = 5000;

/// Sweeps are two leases apart, up to this limit.
const MAX_SWEEP_INTERVAL: Duration = Duration::from_secs(600);

/// Leaves the connection to lock requests between the steps of a sweep.
const SWEEP_STEP_DELAY: Duration = Duration::from_millis(10);

/// Returns the `wanted` and `gone` notifications that apply to a space-separated list of tickets.
const POLL: &str = "
    SELECT CASE
        WHEN hold.lock IS NULL THEN 'gone ' || id || ' '
        ELSE concat_ws(' ', 'wanted', id, hold.lock)
    END
    FROM unnest(string_to_array($1, ' ')) id
    LEFT JOIN lockwright.ticket hold ON ticket = id AND token IS NOT NULL AND ends > now()
    WHERE hold.lock IS NULL OR lockwright.is_wanted_v1(hold.lock) = 1";

pub struct Maintenance {
    connection: Arc<Connection>,
    events: EventSink,
    /// The tickets that were granted over a connection that may drop notifications.
    polled: Mutex<HashSet<Arc<str>>>,
    activity: Notify,
}

impl Maintenance {
    pub fn new(connection: Arc<Connection>, events: EventSink) -> Self {
        Self {
            connection,
            events,
            polled: Mutex::default(),
            activity: Notify::new(),
        }
    }

    pub fn on_request(&self, operation: Operation, ticket: &str) {
        if operation == Operation::Release || operation.keeps_hold() {
            self.polled.lock_unpoisoned().remove(ticket);
        }
    }

    /// Records the reply for one of this client's own tickets.
    pub fn on_reply(&self, operation: Operation, ticket: &Arc<str>, reply: Reply) {
        self.activity.notify_one();
        let is_holding = match reply {
            Reply::Granted(_) => !operation.keeps_hold(),
            Reply::Busy => operation == Operation::Detach,
            _ => false,
        };
        if is_holding && self.connection.info().is_some_and(|info| !info.is_direct) {
            self.polled.lock_unpoisoned().insert(ticket.clone());
        }
    }

    /// Runs until it is dropped. A round that fails is made up for by the next one.
    pub async fn run(self: Arc<Self>, lease: Duration) {
        let polls = async {
            loop {
                sleep(POLL_INTERVAL).await;
                let _ = self.poll().await;
            }
        };
        let sweeps = async {
            loop {
                self.activity.notified().await;
                let _ = self.sweep().await;
                sleep(MAX_SWEEP_INTERVAL.min(2 * lease)).await;
            }
        };
        tokio::join!(polls, sweeps);
    }

    async fn poll(&self) -> Result<()> {
        let tickets = Vec::from_iter(self.polled.lock_unpoisoned().iter().cloned());
        for tickets in tickets.chunks(TICKETS_PER_POLL) {
            for message in self.connection.read(POLL, &[&tickets.join(" ")]).await? {
                let mut polled = self.polled.lock_unpoisoned();
                let mut words = message.split(' ');
                let is_current = match (words.next(), words.next()) {
                    (Some("gone"), Some(ticket)) => polled.remove(ticket),
                    (_, ticket) => ticket.is_some_and(|ticket| polled.contains(ticket)),
                };
                if is_current {
                    self.events.forward(&message);
                }
            }
        }
        Ok(())
    }

    async fn sweep(&self) -> Result<()> {
        let mut cursor = Some("0".to_owned());
        while let Some(position) = cursor {
            cursor =
                self.connection.write("CALL lockwright.sweep_v2($1)", &[&position]).await?.pop();
            sleep(SWEEP_STEP_DELAY).await;
        }
        Ok(())
    }
}
