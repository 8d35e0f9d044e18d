//! What one client's waiters for one lock share: who rechecks, whether others do, and whether
//! the backend responds.

use std::sync::Mutex;
use std::time::Duration;

use tokio::time::Instant;

use super::arrival::Arrival;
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

impl Drop for WaiterGuard<'_> {
    fn drop(&mut self) {
        if self.waiters.queued.fetch_sub(1, AcqRel) == 1 {
            self.awaited_names.decrement();
        }
    }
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
        if let Err(error @ BackendError::Transient(_)) = result {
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::protocol::timing::RECHECK_INTERVAL;

    /// As after an outage, in which each task has retried at its own times.
    #[tokio::test(start_paused = true)]
    async fn few_waiters_recheck_even_if_they_have_queued_out_of_order() {
        let (mut random, mut arrivals) = (fastrand::Rng::with_seed(0), Vec::new());
        let mut sequences = Vec::from_iter(0..2000);
        random.shuffle(&mut sequences);
        for (position, sequence) in (0..).zip(sequences) {
            let sent_at = Instant::now();
            tokio::time::advance(Duration::from_millis(1)).await;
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
