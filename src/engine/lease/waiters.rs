//! What one client's waiters for one lock share: who rechecks, whether others do, and whether the
//! backend responds.
//!
//! A ticket rechecks for those behind it in the backend's queue, so the client has to know which is ahead
//! of which. Age alone does not tell: requests from two threads can overtake each other, a request can
//! fail and be repeated, and an evicted waiter may join at the back. Positions alone do not either,
//! because they date from different times. So an [`Arrival`] records both.
//!
//! Waiters that back off share one [poll](IdlePoll) of the queue, and all waiters share an [`Outage`].

use std::cmp::Ordering;
use std::sync::Mutex;
use std::time::Duration;

use tokio::time::Instant;

use crate::engine::session::waiting::Gauge;
use crate::protocol::{BackendError, Result};
use crate::sync::MutexExt;
use crate::sync::atomic::{AtomicUsize, Ordering::AcqRel, Ordering::Acquire};

/// The shortest outage that is reported, so that a mere reconnect does not fail a `try_lock`.
pub const MIN_OUTAGE: Duration = Duration::from_secs(1);

/// An outage without a failed request for this long says nothing about the present.
const OUTAGE_STALE_AFTER: Duration = Duration::from_secs(3);

#[derive(Default)]
pub struct Waiters {
    queued: AtomicUsize,
    /// Those of the last interval. No sender is known to precede another, so there is usually one.
    rechecks: Mutex<Vec<SentRecheck>>,
    last_poll: Mutex<Option<Box<IdlePoll>>>,
    outage: Mutex<Option<Box<Outage>>>,
}

struct SentRecheck {
    sender: Arrival,
    sent_at: Instant,
}

/// How a ticket joined the backend's queue.
#[derive(Clone, Copy)]
pub struct Arrival {
    /// See [`Ticket::sequence`](crate::engine::session::ticket::Ticket::sequence).
    sequence: u64,
    sent_at: Instant,
    replied_at: Instant,
    first_position: u64,
    latest_position: u64,
    /// The ticket has lost its position, and joined again at the back.
    was_demoted: bool,
}

/// A poll of the queue's idle time, which the waiters that back off share.
struct IdlePoll {
    next_at: Instant,
    /// Until the reply arrives, the result of the previous poll. No waiter waits for another's reply.
    is_active: bool,
}

/// An unbroken series of transient errors. Sharing it lets queued tasks fail together rather than
/// one timeout after another.
struct Outage {
    first_sent_at: Instant,
    last_sent_at: Instant,
    error: BackendError,
}

/// Counts a task as queued in the backend, and its name as awaited.
pub struct WaiterGuard<'a> {
    waiters: &'a Waiters,
    awaited_names: &'a Gauge,
    /// How many of the client's tasks were queued for the lock before this one.
    pub position: usize,
}

impl Waiters {
    pub fn count_queued<'a>(&'a self, awaited_names: &'a Gauge) -> WaiterGuard<'a> {
        let position = self.queued.fetch_add(1, AcqRel);
        if position == 0 {
            awaited_names.increment();
        }
        WaiterGuard {
            waiters: self,
            awaited_names,
            position,
        }
    }

    pub fn is_queued(&self) -> bool {
        self.queued.load(Acquire) > 0
    }

    /// Returns how long a ticket can postpone its recheck, or `None` if it should send one now.
    ///
    /// A ticket rechecks for those behind it: while it is queued, so are they, and any request makes
    /// the backend remove expired holders.
    pub(super) fn recheck_delay(&self, arrival: &Arrival, interval: Duration) -> Option<Duration> {
        let mut rechecks = self.rechecks.lock_unpoisoned();
        let now = Instant::now();
        rechecks.retain(|recheck| now < recheck.sent_at + interval);
        if let Some(ahead) = rechecks.iter().find(|recheck| recheck.sender.precedes(arrival)) {
            return Some(ahead.sent_at + interval - now);
        }
        rechecks.retain(|recheck| !arrival.precedes(&recheck.sender));
        rechecks.push(SentRecheck {
            sender: *arrival,
            sent_at: now,
        });
        None
    }

    /// Returns whether a poll is due. If so, the caller has to send it, and the next is postponed.
    pub fn begin_poll(&self, now: Instant, interval: Duration) -> bool {
        let mut last = self.last_poll.lock_unpoisoned();
        let last = last.get_or_insert_with(|| {
            Box::new(IdlePoll {
                next_at: now,
                is_active: true,
            })
        });
        let is_due = last.next_at <= now;
        if is_due {
            last.next_at = now + interval;
        }
        is_due
    }

    pub fn end_poll(&self, is_active: bool) {
        if let Some(last) = &mut *self.last_poll.lock_unpoisoned() {
            last.is_active = is_active;
        }
    }

    /// Returns when to poll again, or `None` if the queue was idle or a request has failed.
    pub fn next_poll(&self) -> Option<Instant> {
        self.fail_if(|_| true).ok()?;
        let last = self.last_poll.lock_unpoisoned();
        last.as_ref().filter(|last| last.is_active).map(|last| last.next_at)
    }

    /// Records a request's result, which starts, extends or ends an outage.
    pub fn record<T>(&self, sent_at: Instant, result: &Result<T>) {
        let mut outage = self.outage.lock_unpoisoned();
        let first_sent_at = outage.take().map_or(sent_at, |outage| outage.first_sent_at);
        if let Err(error @ BackendError::Transient(_)) = result
            && !error.is_recovering()
        {
            *outage = Some(Box::new(Outage {
                first_sent_at,
                last_sent_at: sent_at,
                error: error.clone(),
            }));
        }
    }

    /// Fails if an outage is in progress.
    pub fn ensure_available(&self) -> Result<()> {
        self.fail_if(|outage| {
            outage.first_sent_at.elapsed() > MIN_OUTAGE
                && outage.last_sent_at.elapsed() < OUTAGE_STALE_AFTER
        })
    }

    /// Fails if an outage has lasted longer than `limit` since `started`.
    ///
    /// The outage is measured up to its last request rather than to the present, so that a pause of
    /// this process is not blamed on the backend.
    pub fn ensure_outage_within(&self, started: Instant, limit: Duration) -> Result<()> {
        self.fail_if(|outage| outage.last_sent_at - started.max(outage.first_sent_at) > limit)
    }

    fn fail_if(&self, condition: impl FnOnce(&Outage) -> bool) -> Result<()> {
        match &*self.outage.lock_unpoisoned() {
            Some(outage) if condition(outage) => Err(outage.error.clone()),
            _ => Ok(()),
        }
    }
}

impl Drop for WaiterGuard<'_> {
    fn drop(&mut self) {
        if self.waiters.queued.fetch_sub(1, AcqRel) == 1 {
            self.awaited_names.decrement();
        }
    }
}

impl Arrival {
    /// Returns the arrival after a `Queued` reply. `previous` may be that of a replaced ticket.
    pub fn after_reply(
        previous: Option<&Self>,
        sequence: u64,
        sent_at: Instant,
        position: u64,
    ) -> Self {
        match previous.filter(|previous| previous.is_of(sequence)) {
            Some(&previous) if position <= previous.latest_position => Self {
                latest_position: position,
                ..previous
            },
            previous => Self {
                sequence,
                sent_at,
                replied_at: Instant::now(),
                first_position: position,
                latest_position: position,
                was_demoted: previous.is_some(),
            },
        }
    }

    pub fn is_of(&self, sequence: u64) -> bool {
        self.sequence == sequence
    }

    /// Returns whether this ticket is ahead of `other` in the queue, as far as that is known.
    pub fn precedes(&self, other: &Self) -> bool {
        let is_ahead = self.replied_at <= other.sent_at
            || (self.sent_at < other.replied_at && self.first_position <= other.first_position);
        // The queue can move between concurrent requests, so their ages have to agree.
        let is_older = match self.sequence.cmp(&other.sequence) {
            Ordering::Less => true,
            Ordering::Equal => false,
            Ordering::Greater => other.was_demoted,
        };
        is_ahead && is_older
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::advance;

    use super::*;
    use crate::protocol::timing::RECHECK_INTERVAL;

    async fn reply(previous: Option<&Arrival>, sequence: u64, position: u64) -> Arrival {
        let sent_at = Instant::now();
        advance(Duration::from_millis(1)).await;
        Arrival::after_reply(previous, sequence, sent_at, position)
    }

    #[tokio::test(start_paused = true)]
    async fn concurrent_requests_are_ordered_by_position() {
        let sent_at = Instant::now();
        advance(Duration::from_millis(1)).await;
        let [overtaken, second, third] = [(1, 6), (2, 5), (3, 7)]
            .map(|(sequence, position)| Arrival::after_reply(None, sequence, sent_at, position));
        assert!(!overtaken.precedes(&second));
        assert!(overtaken.precedes(&third) && second.precedes(&third));
        assert!(!second.precedes(&second));
    }

    #[tokio::test(start_paused = true)]
    async fn older_ticket_stays_ahead_until_its_position_rises() {
        let older = reply(None, 1, 9).await;
        let younger = reply(None, 2, 4).await;
        let older = reply(Some(&older), 1, 0).await;
        assert!(older.precedes(&younger));

        let demoted = reply(Some(&older), 1, 1).await;
        assert!(!demoted.precedes(&younger) && younger.precedes(&demoted));
        assert!(demoted.precedes(&reply(None, 3, 2).await));
    }

    /// Otherwise all of them would recheck after the backend has lost its queue.
    #[tokio::test(start_paused = true)]
    async fn tickets_that_are_demoted_together_have_a_new_order() {
        let (older, younger) = (reply(None, 1, 0).await, reply(None, 2, 1).await);
        let sent_at = Instant::now();
        advance(Duration::from_millis(1)).await;
        let younger = Arrival::after_reply(Some(&younger), 2, sent_at, 5);
        let older = Arrival::after_reply(Some(&older), 1, sent_at, 6);
        assert!(younger.precedes(&older) && !older.precedes(&younger));
        assert!(!younger.precedes(&younger));
    }

    /// As after an outage, in which each task has retried at its own times.
    #[tokio::test(start_paused = true)]
    async fn few_waiters_recheck_even_if_they_have_queued_out_of_order() {
        let (mut random, mut arrivals) = (fastrand::Rng::with_seed(0), Vec::new());
        let mut sequences = Vec::from_iter(0..2000);
        random.shuffle(&mut sequences);
        for (position, sequence) in (0..).zip(sequences) {
            let sent_at = Instant::now();
            advance(Duration::from_millis(1)).await;
            arrivals.push(Arrival::after_reply(None, sequence, sent_at, position));
        }
        random.shuffle(&mut arrivals);
        let waiters = Waiters::default();
        arrivals.retain(|arrival| waiters.recheck_delay(arrival, RECHECK_INTERVAL).is_none());
        assert!((1..80).contains(&arrivals.len()), "{}", arrivals.len());
    }

    #[test]
    fn recheck_delay_does_not_underflow_as_it_elapses() {
        let margin = Duration::from_nanos(500);
        for _ in 0..10_000 {
            let waiters = Waiters::default();
            let arrival = |sequence| Arrival::after_reply(None, sequence, Instant::now(), sequence);
            let (sender, follower) = (arrival(1), arrival(2));
            waiters.rechecks.lock_unpoisoned().push(SentRecheck {
                sender,
                sent_at: Instant::now() - RECHECK_INTERVAL + margin,
            });
            while let Some(delay) = waiters.recheck_delay(&follower, RECHECK_INTERVAL) {
                assert!(delay <= margin);
            }
        }
    }
}
