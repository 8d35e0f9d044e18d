//! Waiting for another caller's load, for as long as this caller's own options allow.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, timeout_at};

use super::flight::{Flight, FlightLeader, Flights, LeaderState, Outcome, Started};
use super::patience::{GiveUp, Patience};
use crate::engine::{Awaited, Frames, GuardView};
use crate::locks::lock::Lock;
use crate::runtime::with_timers;

const CHECK_INTERVAL: Duration = Duration::from_millis(250);

/// After this long, a caller checks whether the load waits for one of its locks.
const DIRECT_CYCLE_TIME: Duration = Duration::from_secs(1);

/// After this long, any wait of the load may be one for the caller, by way of other holders.
const INDIRECT_CYCLE_TIME: Duration = Duration::from_secs(3);

pub enum FollowResult<'a, T> {
    Finished(&'a Outcome<T>),
    /// The leader is stuck, and this caller has replaced it.
    TookOver(FlightLeader<T>),
    /// The leader has waited longer for the read lock than this caller may.
    GaveUp(GiveUp),
    /// The load may be waiting for this caller, which has to run its own. This is the load's read
    /// lock, which the caller must share if a writer waits for it.
    Blocked(GuardView),
    /// The load runs without its read lock, and this caller cannot use or wait for its result.
    Left,
}

pub struct Follower<'a, 'b, T> {
    pub flights: &'b Arc<Flights<T>>,
    pub flight: &'a Arc<Flight<T>>,
    /// The lock that the leader acquires.
    pub read: &'b Lock,
    pub patience: &'b mut Patience,
}

impl<'a, T> Follower<'a, '_, T> {
    pub async fn follow(self) -> FollowResult<'a, T> {
        if Frames::current().has_caller() {
            return with_timers(pin!(self.wait())).await;
        }
        // Like a writer, a follower waits for the leader's read, which its own task may be holding.
        let write = self.read.as_write();
        write.with_deadlock_warning(pin!(self.wait())).await
    }

    async fn wait(self) -> FollowResult<'a, T> {
        let _following = Frames::record_wait(|| Awaited::OtherLoad);
        let mut acquiring = Frames::record_wait(|| Awaited::Lock(self.read.display_name()));
        let since = Instant::now();
        loop {
            let attempt = self.flight.attempt();
            let mut next_check = Instant::now() + CHECK_INTERVAL;
            let result = match attempt.started.get() {
                Some(started) => {
                    acquiring.take();
                    self.patience.restart();
                    self.check_load(&attempt, started, since.elapsed())
                }
                // A leader that reads through first does so for all its followers.
                None if self.reads_through_no_sooner_than(&attempt) => None,
                None => {
                    next_check = next_check.min(self.patience.next_check());
                    self.patience.check().map(FollowResult::GaveUp)
                }
            };
            let stalled = || attempt.is_stalled().then(|| self.take_over(&attempt))?;
            if let Some(result) = result.or_else(stalled) {
                return result;
            }
            if let Ok(outcome) = timeout_at(next_check, self.flight.outcome()).await {
                return FollowResult::Finished(outcome);
            }
        }
    }

    fn reads_through_no_sooner_than(&self, leader: &LeaderState) -> bool {
        let times = self.patience.read_through_at().zip(leader.read_through_at);
        times.is_some_and(|(own, leaders)| own >= leaders)
    }

    /// Returns a result if this caller should stop waiting for a load that has started.
    fn check_load(
        &self,
        attempt: &Arc<LeaderState>,
        Started { load, read, at, .. }: &Started,
        waited: Duration,
    ) -> Option<FollowResult<'a, T>> {
        let is_held_by_caller = |name: &str| Frames::find(name, |_, _| Some(())).is_some();
        let may_await_caller = Frames::current().has_caller()
            && ((waited >= DIRECT_CYCLE_TIME && load.awaits_lock(is_held_by_caller))
                || (waited >= INDIRECT_CYCLE_TIME && load.is_waiting()));
        match read {
            Some(read) if may_await_caller => return Some(FollowResult::Blocked(read.clone())),
            None if may_await_caller || !self.patience.may_read_through() => {
                return Some(FollowResult::Left);
            }
            _ => {}
        }
        // Each further load gets twice as long, so that one which is merely slow is not repeated often.
        let limit = self.patience.for_load(read.is_some());
        let limit = limit.saturating_mul(2u32.saturating_pow(attempt.predecessors));
        let running_for = self.read.session().backend.clock()() - *at;
        (running_for >= limit).then(|| self.take_over(attempt))?
    }

    fn take_over(&self, stuck: &Arc<LeaderState>) -> Option<FollowResult<'a, T>> {
        let read_through_at = self.patience.read_through_at();
        let leader = self.flights.take_over(self.flight, stuck, read_through_at);
        leader.map(FollowResult::TookOver)
    }
}
