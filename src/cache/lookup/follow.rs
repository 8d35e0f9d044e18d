//! Waiting for another caller's load, for as long as this caller's own options allow.

use std::future::pending;
use std::pin::pin;
use std::sync::Arc;

use tokio::time::{Instant, sleep, sleep_until};

use super::limits::{GiveUp, LookupLimits};
use super::miss::Miss;
use crate::cache::entries::flight::{Flight, FlightLeader, LeaderState, Outcome, Started};
use crate::engine::cache_timing::{INDIRECT_CYCLE_TIME, LOAD_CHECK_INTERVAL, MIN_SHARED_TIME};
use crate::engine::{Awaited, CallStack, GuardView};
use crate::runtime::with_timers;

pub enum FollowResult<'a, T> {
    Finished(&'a Outcome<T>),
    /// The leader is stuck or slow, and this caller has replaced it.
    TookOver(FlightLeader<T>),
    /// This caller may not wait any longer.
    GaveUp(GiveUp),
    /// This caller has to run its own load, for example because the other may be waiting for it. This
    /// is that load's read lock, which the caller must share if a writer waits for it.
    LoadBeside(GuardView),
    /// The load runs without its read lock, and this caller cannot use or wait for its result.
    Left,
}

pub struct Follower<'a, 'b, T> {
    pub miss: &'b Miss<'b, T>,
    pub flight: &'a Arc<Flight<T>>,
    pub limits: &'b mut LookupLimits,
}

impl<'a, T> Follower<'a, '_, T> {
    pub async fn follow(self) -> FollowResult<'a, T> {
        if CallStack::current().has_caller() {
            return with_timers(pin!(self.wait())).await;
        }
        // Like a writer, a follower waits for the leader's read, which its own task may be holding.
        let write = self.miss.read.as_write();
        write.with_deadlock_warning(pin!(self.wait())).await
    }

    async fn wait(self) -> FollowResult<'a, T> {
        let _following = CallStack::record_wait(|| Awaited::OtherLoad);
        let (flight, since) = (self.flight, Instant::now());
        loop {
            let attempt = flight.attempt();
            let result = tokio::select! {
                biased;
                outcome = flight.outcome() => Some(FollowResult::Finished(outcome)),
                result = self.watch(&attempt, since) => result,
            };
            if attempt.started.get().is_some() {
                self.limits.on_load();
            }
            if let Some(result) = result {
                return result;
            }
        }
    }

    /// Returns `None` when another follower has replaced this leader.
    async fn watch(
        &self,
        leader: &Arc<LeaderState>,
        since: Instant,
    ) -> Option<FollowResult<'a, T>> {
        let mut give_up = pin!(self.give_up_on_lock(leader));
        while Arc::ptr_eq(leader, &self.flight.attempt()) {
            let result = match leader.started.get() {
                Some(started) => {
                    // This withdraws its probes.
                    give_up.set(self.give_up_on_lock(leader));
                    self.check_load(leader, started, since)
                }
                None => None,
            };
            let stalled = || leader.is_stalled().then(|| self.take_over(leader))?;
            if let Some(result) = result.or_else(stalled) {
                return Some(result);
            }
            tokio::select! {
                biased;
                give_up = &mut give_up => if leader.started.get().is_none() {
                    return Some(FollowResult::GaveUp(give_up));
                },
                () = sleep(LOAD_CHECK_INTERVAL) => {}
            }
        }
        None
    }

    /// Completes if `leader` waits longer for the read lock than this caller may.
    async fn give_up_on_lock(&self, leader: &LeaderState) -> GiveUp {
        if leader.started.get().is_some() {
            return pending().await;
        }
        let _acquiring = CallStack::record_wait(|| Awaited::Lock(self.miss.read.display_name()));
        // A leader that reads through first does so for all its followers.
        let times = self.limits.read_through_at().zip(leader.read_through_at);
        if times.is_some_and(|(own, leaders)| own >= leaders) {
            sleep_until(self.limits.deadline()).await;
        }
        self.miss.give_up(self.limits).await
    }

    /// Returns a result if this caller should stop waiting for a load that has started.
    fn check_load(
        &self,
        leader: &Arc<LeaderState>,
        Started { load, read, at, .. }: &Started,
        since: Instant,
    ) -> Option<FollowResult<'a, T>> {
        let is_overdue = Instant::now() >= self.limits.deadline();
        // A first load that is merely this slow must not fail its callers.
        if is_overdue && self.limits.has_started_over() {
            return Some(FollowResult::GaveUp(self.limits.give_up()));
        }
        let is_held_by_caller = |name: &str| CallStack::find(name, |_, _| Some(())).is_some();
        let may_await_caller = CallStack::current().has_caller()
            && ((since.elapsed() >= MIN_SHARED_TIME && load.awaits_lock(is_held_by_caller))
                || (since.elapsed() >= INDIRECT_CYCLE_TIME && load.is_waiting()));
        let must_leave = is_overdue || may_await_caller;
        match read {
            Some(read) if read.is_evicted() && !is_overdue => {}
            Some(read) if must_leave => return Some(FollowResult::LoadBeside(read.clone())),
            None if must_leave || !self.limits.may_read_through() => {
                return Some(FollowResult::Left);
            }
            _ => {}
        }
        let limit = self.limits.for_load(read.is_some(), leader.predecessors == 0);
        let running_for = self.miss.entry.session().backend.clock()() - *at;
        (running_for >= limit).then(|| self.take_over(leader))?
    }

    fn take_over(&self, stuck: &Arc<LeaderState>) -> Option<FollowResult<'a, T>> {
        let mut limits = *self.limits;
        if stuck.started.get().is_some() {
            limits.on_load();
        }
        let leader = self.miss.core.flights.take_over(self.flight, stuck, limits.read_through_at());
        leader.map(FollowResult::TookOver)
    }
}
