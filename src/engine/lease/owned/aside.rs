//! A writer that leaves the queue while it waits for a client that may have crashed.
//!
//! Readers queue behind a waiting writer, so one silent holder would stall them all until its lease
//! ends. They need not wait, as no write has begun. So the writer steps aside until that hold is gone,
//! and then queues again. It does so only a few times, which keeps it from starving.

use std::time::Duration;

use tokio::time::{Instant, sleep, sleep_until, timeout_at};

use super::OwnedTicket;
use crate::engine::session::waiting::Obstacle;
use crate::protocol::{Kind, TicketId};
use crate::telemetry;

/// How long a writer stays in the queue before it looks for an obstacle.
const QUEUE_TIME: Duration = Duration::from_millis(400);

/// Halfway through that time, the head of the queue repeats its request. The holders may be alive,
/// and have missed the message that it waits.
const REMINDER_TIME: Duration = Duration::from_millis(200);

/// How often it checks whether the obstacle is gone.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// A writer that is about to time out returns for this long, in case the lock has become available.
const FINAL_QUEUE_TIME: Duration = Duration::from_millis(200);

const MAX_DETOURS: u8 = 2;

/// A writer with this many waiters ahead does not look, because each listing includes the queue.
const MAX_POSITION: u64 = 64;

/// A writer's progress, which outlasts the tasks that wait with its ticket in turn.
#[derive(Default)]
pub(super) struct Detours {
    /// Stepping aside for the same hold again does not count: the writer could not have started.
    count: u8,
    /// The holds for which it last stepped aside.
    tickets: Vec<String>,
    /// When it returns at the latest, while it is aside.
    until: Option<Instant>,
    /// When the current ticket was first queued.
    queued_at: Option<Instant>,
    /// Its position when it last looked. It looks once more at the head of the queue.
    looked_from: Option<u64>,
    has_reminded: bool,
}

/// What a queued writer has to do next.
pub(super) enum Finding {
    Remind,
    NoObstacle,
    Obstacle(Obstacle),
}

impl OwnedTicket {
    /// Starts the time after which a writer looks for an obstacle. A fair one keeps its place.
    pub(super) fn note_queued(&mut self) {
        let request = &self.ticket.request;
        if request.kind == Kind::Write && !TicketId::parse(&request.ticket).is_fair() {
            self.detours.get_or_insert_default().queued_at.get_or_insert_with(Instant::now);
        }
    }

    /// Returns the search for an obstacle, if one is due while the ticket is at `position`.
    pub(super) fn search_for_obstacle(
        &self,
        position: u64,
        deadline: Instant,
    ) -> Option<impl Future<Output = Finding>> {
        let detours = self.detours.as_ref()?;
        let is_due = match detours.looked_from {
            None => position < MAX_POSITION,
            Some(earlier) => earlier > 0 && position == 0,
        };
        let due_at = Instant::now().max(detours.queued_at? + QUEUE_TIME);
        let must_remind = position == 0 && detours.looked_from.is_none() && !detours.has_reminded;
        let remind_at = detours.queued_at.filter(|_| must_remind).map(|at| at + REMINDER_TIME);
        (is_due && due_at + 2 * FINAL_QUEUE_TIME < deadline).then(|| {
            Box::pin(async move {
                sleep_until(remind_at.unwrap_or(due_at)).await;
                if remind_at.is_some() {
                    return Finding::Remind;
                }
                let (session, lock) = (&*self.session, &self.ticket.request.lock);
                let obstacle = session.waiting.observer.find_obstacle(session, lock).await;
                obstacle.map_or(Finding::NoObstacle, Finding::Obstacle)
            })
        })
    }

    /// Applies the result of a search. Returns whether the writer has to send a request, if only after
    /// it has waited aside.
    pub(super) fn on_finding(&mut self, position: u64, finding: Finding) -> bool {
        let detours = self.detours.get_or_insert_default();
        if let Finding::Remind = finding {
            detours.has_reminded = true;
            return true;
        }
        detours.looked_from = Some(position);
        let Finding::Obstacle(Obstacle { tickets, until }) = finding else {
            return false;
        };
        let is_known = tickets.iter().any(|ticket| detours.tickets.contains(ticket));
        let count = detours.count + u8::from(!is_known);
        if count > MAX_DETOURS {
            return false;
        }
        if !is_known {
            let holder = TicketId::parse(&tickets[0]).client;
            telemetry::writer_stepped_aside(
                &self.ticket.request.lock,
                holder.as_str(),
                until - Instant::now(),
            );
        }
        self.restart(self.ticket.request.waiter_timeout);
        self.detours = Some(Box::new(Detours {
            count,
            tickets,
            until: Some(until),
            ..Detours::default()
        }));
        true
    }

    pub(super) fn is_aside(&self) -> bool {
        self.detours.as_ref().is_some_and(|detours| detours.until.is_some())
    }

    /// Completes when the writer should queue again, which is shortly before its `deadline` at the latest.
    pub(super) async fn wait_aside(&mut self, deadline: Instant) {
        let (session, lock) = (&self.session, &self.ticket.request.lock);
        let Some(detours) = &mut self.detours else {
            return;
        };
        let until_gone = async {
            loop {
                sleep(POLL_INTERVAL).await;
                // After an error, the acquire itself reports or outlasts the outage.
                let remains = session.ensure_open().is_ok()
                    && matches!(session.backend.inspect_one(lock).await, Ok(Some(info))
                        if info.holders.iter().any(|holder| detours.tickets.contains(&holder.ticket)));
                if !remains {
                    return;
                }
            }
        };
        let last_chance = deadline.checked_sub(FINAL_QUEUE_TIME).unwrap_or(deadline);
        if let Some(until) = detours.until {
            let _ = timeout_at(until.min(last_chance), until_gone).await;
        }
        detours.until = None;
    }
}
