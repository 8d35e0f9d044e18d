//! When to poll, and for which waiters.
//!
//! The delay between polls is a quarter of the expected wait, or of the time for which the queue has
//! stood still, which is at least the age of the latest hold. Polling stops once that delay reaches
//! [`RECHECK_INTERVAL`], so a long wait costs only its rechecks, and a short one behind a long job
//! costs one poll. It resumes when a recheck finds that the queue has moved. MySQL has another rule,
//! because its poll is also its heartbeat, and never stops.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;

use crate::protocol::Request;
use crate::protocol::timing::RECHECK_INTERVAL;

/// Each place in a queue is expected to take at least this long, so that only its head polls rapidly.
const MIN_PACE: Duration = Duration::from_millis(8);

/// The delay between polls is a wait divided by this.
const POLLS_PER_WAIT: u32 = 4;

/// A poll holds up the client's other requests, so it leaves the connection idle for this many round
/// trips. Behind a slow pooler, that ends the polling.
const IDLE_ROUND_TRIPS: u32 = 4;

pub struct Schedule {
    /// By lock name. None is without a ticket.
    queues: HashMap<Arc<str>, Queue>,
    last_poll: Instant,
    /// Of any request. It is the least time between two polls.
    idle: IdleTime,
    /// Of polls alone, which take longer than other requests if they have many tickets.
    idle_after_poll: IdleTime,
}

/// [`IDLE_ROUND_TRIPS`] times the shorter of two round trips, so that one late reply does not suspend
/// the polling.
#[derive(Default)]
struct IdleTime {
    last_round_trip: Option<Duration>,
    length: Duration,
}

impl IdleTime {
    fn on_round_trip(&mut self, round_trip: Duration) {
        let previous = self.last_round_trip.replace(round_trip).unwrap_or(round_trip);
        self.length = RECHECK_INTERVAL.min(IDLE_ROUND_TRIPS * round_trip.min(previous));
    }
}

/// What a reply shows about the client's first waiter for a lock.
#[derive(Clone, Copy)]
pub struct Front {
    pub position: u64,
    /// The time since the lock's latest grant, or zero if that is unknown.
    pub hold_age: Duration,
}

impl Front {
    fn at(position: u64) -> Self {
        Self {
            position,
            hold_age: Duration::ZERO,
        }
    }
}

/// This client's waiters for one lock.
struct Queue {
    tickets: HashSet<Arc<str>>,
    /// The first of them at `seen_at`. It may have left since.
    front: Arc<str>,
    position: u64,
    seen_at: Instant,
    moved_at: Instant,
    /// The time for each place, when the queue last moved.
    pace: Duration,
    next_poll: Option<Instant>,
}

impl Schedule {
    pub fn new() -> Self {
        Self {
            queues: HashMap::new(),
            last_poll: Instant::now(),
            idle: IdleTime::default(),
            idle_after_poll: IdleTime::default(),
        }
    }

    pub fn waits_for(&self, lock: &str) -> bool {
        self.queues.contains_key(lock)
    }

    pub fn on_queued(&mut self, request: &Request, position: u64, round_trip: Duration) {
        self.idle.on_round_trip(round_trip);
        let ticket = &request.ticket;
        let queue = self.queues.entry(request.lock.clone());
        let queue = queue.or_insert_with(|| Queue::new(ticket, position));
        queue.tickets.insert(ticket.clone());
        if queue.front == *ticket || position < queue.position || !queue.has_front() {
            queue.on_front(ticket, Front::at(position), self.idle.length);
        }
    }

    /// If no poll has found this grant, one has to look for those that were made with it. They would
    /// expire otherwise, so that is done even behind a slow pooler.
    pub fn on_granted(&mut self, request: &Request) {
        if self.on_dequeued(&request.lock, &request.ticket)
            && (request.admits_other_holders() || !self.is_slow())
        {
            self.poll_at(&request.lock, Instant::now());
        }
    }

    /// The client's next waiter may follow this ticket.
    pub fn on_released(&mut self, request: &Request) {
        if !self.is_slow() {
            self.poll_at(&request.lock, Instant::now());
        }
    }

    pub fn forget(&mut self, request: &Request) {
        self.remove(&request.lock, &request.ticket);
    }

    pub fn next_poll(&self) -> Option<Instant> {
        let due = self.queues.values().filter_map(|queue| queue.next_poll).min()?;
        Some(due.max(self.last_poll + self.idle.length.max(self.idle_after_poll.length)))
    }

    /// Returns the tickets of all queues whose polling has not stopped, each with its lock.
    pub fn begin_poll(&mut self) -> HashMap<Arc<str>, Arc<str>> {
        let mut locks = HashMap::new();
        for (lock, queue) in &mut self.queues {
            if queue.next_poll.take().is_some() {
                locks.extend(queue.tickets.iter().map(|ticket| (ticket.clone(), lock.clone())));
            }
        }
        locks
    }

    pub fn end_poll(&mut self, round_trip: Duration) {
        self.last_poll = Instant::now();
        self.idle.on_round_trip(round_trip);
        self.idle_after_poll.on_round_trip(round_trip);
    }

    pub fn on_failed_poll<'a>(&mut self, locks: impl Iterator<Item = &'a Arc<str>>) {
        self.last_poll = Instant::now();
        for lock in locks {
            self.poll_at(lock, self.last_poll + RECHECK_INTERVAL);
        }
    }

    /// Records that a poll found `ticket` to be the client's first in its queue.
    pub fn on_front(&mut self, lock: &str, ticket: &Arc<str>, front: Front) {
        if let Some(queue) = self.queues.get_mut(lock) {
            queue.on_front(ticket, front, self.idle.length);
        }
    }

    /// A poll misses the tickets that queue during it, and they may be the only ones left.
    pub fn poll_again_unless_front_is_known(&mut self, lock: &str) {
        if let Some(queue) = self.queues.get_mut(lock)
            && !queue.has_front()
        {
            queue.poll_at(Instant::now());
        }
    }

    /// Records that a ticket was granted or evicted. Returns whether that is news.
    pub fn on_dequeued(&mut self, lock: &str, ticket: &str) -> bool {
        let was_waiting = self.remove(lock, ticket);
        if was_waiting && let Some(queue) = self.queues.get_mut(lock) {
            queue.on_moved(queue.position + 1);
        }
        was_waiting
    }

    fn remove(&mut self, lock: &str, ticket: &str) -> bool {
        let Some(queue) = self.queues.get_mut(lock) else {
            return false;
        };
        let was_waiting = queue.tickets.remove(ticket);
        if queue.tickets.is_empty() {
            self.queues.remove(lock);
        }
        was_waiting
    }

    fn poll_at(&mut self, lock: &str, time: Instant) {
        if let Some(queue) = self.queues.get_mut(lock) {
            queue.poll_at(time);
        }
    }

    fn is_slow(&self) -> bool {
        self.idle.length == RECHECK_INTERVAL
    }
}

impl Queue {
    fn new(front: &Arc<str>, position: u64) -> Self {
        let now = Instant::now();
        Self {
            tickets: HashSet::new(),
            front: front.clone(),
            position,
            seen_at: now,
            moved_at: now,
            pace: Duration::ZERO,
            next_poll: None,
        }
    }

    fn has_front(&self) -> bool {
        self.tickets.contains(&self.front)
    }

    fn on_moved(&mut self, places: u64) {
        self.moved_at = Instant::now();
        self.pace = (self.moved_at - self.seen_at).div_f64(places as f64);
    }

    fn on_front(&mut self, ticket: &Arc<str>, front: Front, idle_time: Duration) {
        let Front { position, hold_age } = front;
        if position < self.position {
            self.on_moved(self.position - position);
        }
        let now = Instant::now();
        // An `Instant` may not reach back further than the start of the machine.
        let granted_at = now.checked_sub(hold_age.min(POLLS_PER_WAIT * RECHECK_INTERVAL));
        self.moved_at = self.moved_at.min(granted_at.unwrap_or(now));
        self.front = ticket.clone();
        self.position = position;
        self.seen_at = now;

        let expected = MIN_PACE.max(self.pace).mul_f64(position as f64 + 1.0);
        let delay = idle_time.max(expected.max(now - self.moved_at) / POLLS_PER_WAIT);
        if delay < RECHECK_INTERVAL {
            self.poll_at(now + delay);
        }
    }

    /// Never postpones a poll.
    fn poll_at(&mut self, time: Instant) {
        self.next_poll = Some(self.next_poll.map_or(time, |earlier| earlier.min(time)));
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::advance;

    use super::*;
    use crate::protocol::Kind;

    const FAST: Duration = Duration::from_millis(1);
    const SLOW: Duration = Duration::from_millis(400);

    fn request(lock: &str, number: u64, kind: Kind) -> Request {
        let ticket = format!("{lock}:{number}").into();
        Request::new(lock.into(), ticket, kind, 1, Duration::from_secs(30))
    }

    /// Polls until that stops, while each ticket stays at the head. Returns the times of the polls.
    async fn polls(schedule: &mut Schedule, round_trip: Duration) -> Vec<Instant> {
        let mut times = Vec::new();
        while let Some(time) = schedule.next_poll() {
            advance(time - Instant::now()).await;
            times.push(Instant::now());
            assert!(times.len() < 100, "polling does not stop");
            let locks = schedule.begin_poll();
            advance(round_trip).await;
            schedule.end_poll(round_trip);
            for (ticket, lock) in &locks {
                schedule.on_front(lock, ticket, Front::at(0));
            }
        }
        times
    }

    #[tokio::test(start_paused = true)]
    async fn polling_stops_behind_a_long_job_and_resumes_when_the_queue_moves() {
        let (mut schedule, waiter) = (Schedule::new(), request("a", 1, Kind::Fair));
        schedule.on_queued(&waiter, 1, FAST);
        assert!((20..=40).contains(&polls(&mut schedule, FAST).await.len()));
        for position in [0, 3] {
            schedule.on_queued(&waiter, position, FAST);
            assert_eq!(schedule.next_poll(), None);
        }
        schedule.on_queued(&waiter, 2, FAST);
        assert!(schedule.next_poll().is_some());
    }

    #[tokio::test(start_paused = true)]
    async fn all_locks_share_the_idle_time() {
        let (mut schedule, round_trip) = (Schedule::new(), Duration::from_millis(20));
        for lock in 0..50 {
            schedule.on_queued(&request(&lock.to_string(), 1, Kind::Fair), 0, round_trip);
            advance(FAST).await;
        }
        let times = polls(&mut schedule, round_trip).await;
        assert!((10..=40).contains(&times.len()), "{} polls", times.len());
        assert!(times.windows(2).all(|pair| pair[1] - pair[0] >= 5 * round_trip));
    }

    #[tokio::test(start_paused = true)]
    async fn costly_poll_gets_its_idle_time_beside_fast_requests() {
        let (mut schedule, round_trip) = (Schedule::new(), Duration::from_millis(30));
        schedule.on_queued(&request("a", 1, Kind::Fair), 0, FAST);
        schedule.begin_poll();
        schedule.end_poll(round_trip);
        schedule.on_queued(&request("b", 1, Kind::Fair), 0, FAST);
        assert_eq!(schedule.next_poll(), Some(Instant::now() + 4 * round_trip));
    }

    #[tokio::test(start_paused = true)]
    async fn slow_pooler_is_polled_only_for_grants_that_can_come_together() {
        for (kind, expected) in [(Kind::Fair, 0), (Kind::Semaphore { limit: 2 }, 1)] {
            let mut schedule = Schedule::new();
            let waiters = [0, 1].map(|number| request("a", number, kind));
            schedule.on_queued(&waiters[0], 0, SLOW);
            schedule.on_queued(&waiters[1], 1, SLOW);
            assert_eq!(schedule.next_poll(), None);
            schedule.on_granted(&waiters[0]);
            schedule.on_released(&waiters[0]);
            assert_eq!(polls(&mut schedule, SLOW).await.len(), expected);
        }
    }
}
