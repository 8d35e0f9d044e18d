//! Whether a primary's grants count, and when its holds fall back to what the replicas have. The parent
//! module derives the times.
//!
//! This file does no I/O, and imports only `protocol`, because the simulation includes it by path.

use std::mem::take;
use std::time::Duration;

use tokio::time::Instant;

use crate::protocol::LostWrites;
use crate::protocol::timing::{GATE, MIN_PROMOTION_DELAY, WATCHDOG_INTERVAL};

/// A request is accompanied by a health check if the latest one is older.
const REFRESH_AFTER: Duration = Duration::from_millis(750);
/// How long a confirmation lets grants count. It outlasts a waiter's pause between rechecks.
const GRANT_WINDOW: Duration = Duration::from_millis(2500);
/// How long a confirmation lets holds last. The rest of the gate is for late timers.
const HOLD_WINDOW: Duration = GATE.saturating_sub(Duration::from_millis(250));
/// How often the authority is asked. It leaves a holder 2 s of the gate to move and reclaim.
pub const ASK_INTERVAL: Duration = Duration::from_secs(2);
/// It is longer than a holder's interval, so that a holder sends no further checks.
const RECORD_CHECK_INTERVAL: Duration =
    WATCHDOG_INTERVAL.saturating_add(Duration::from_millis(100));
/// How long a question has before its silence means anything.
const PATIENCE: Duration = Duration::from_secs(1);
/// A client that has asked for no confirmation for this long holds nothing, or was paused.
const IDLE_AFTER: Duration = Duration::from_secs(3);
/// A replica that has been missing this long, without being promoted, counts as removed.
const FORGET_AFTER: Duration = Duration::from_secs(120);
/// The most round trips that a question through a name takes, with TLS and a database.
const QUESTION_ROUND_TRIPS: u32 = 10;
/// A question can take this long without a gap between confirmations that would end a hold.
const QUESTION_TIME: Duration = Duration::from_millis(1500);
const MAX_ROUND_TRIP: Duration = Duration::from_secs(1);

/// What chooses the primary.
#[derive(Clone, Copy, PartialEq, Debug)]
pub enum Chooser {
    /// Whatever is behind the URL's host. It announces nothing, and each question costs a connection.
    Name,
    /// One that is cut off with the old primary keeps leading new clients there.
    Sentinels,
    /// Those of a cluster. A node that is cut off from them soon refuses all requests.
    OtherPrimaries,
}

#[derive(Clone, PartialEq, Debug)]
pub struct Primary {
    pub address: String,
    pub stream_id: String,
}

/// What a primary with a replication stream has said about its replicas.
pub struct Report {
    pub primary: Primary,
    pub connected: usize,
    pub acknowledging: usize,
    /// Those that acknowledge have every change whose reply arrived before this time.
    pub acknowledged_until: Option<Instant>,
}

/// A run of requests for a confirmation.
#[derive(Clone, Copy)]
struct Demand {
    /// The oldest one that no confirmation has followed.
    unmet_since: Option<Instant>,
    latest: Instant,
}

#[derive(Clone)]
pub struct Standing {
    chooser: Chooser,
    /// The option `replicas`. If it counts them all, each grant is replicated before it counts.
    awaited: usize,
    /// How long the latest handshakes and health checks took. They run in turn, so a stall delays only one.
    round_trips: [Option<Duration>; 3],
    /// `None` unless the server has a replication stream.
    primary: Option<Primary>,
    replicas: usize,
    connected: usize,
    acknowledging: usize,
    /// Since when a replica has been silent or gone, as far as this client knows.
    absent_since: Option<Instant>,
    demand: Option<Demand>,
    answered_at: Option<Instant>,
    /// When the primary last ended a silence.
    woke_at: Option<Instant>,
    confirmed_at: Option<Instant>,
    holds_until: Option<Instant>,
    /// The same, if the primary says nothing more.
    holds_in_silence_until: Option<Instant>,
    unreplicated: LostWrites,
    has_lapsed: bool,
    is_replaced: bool,
    /// Whether the latest server has refused a connection since its last report.
    has_stopped: bool,
    /// Until then, the server that this one has replaced may grant locks to other clients.
    predecessor_grants_until: Option<Instant>,
    /// When the client wrote a job's record that the replicas may lack.
    unreplicated_record: Option<Instant>,
}

impl Standing {
    pub fn new(chooser: Chooser, awaited: u8) -> Self {
        Self {
            chooser,
            awaited: awaited.into(),
            round_trips: [None; 3],
            primary: None,
            replicas: 0,
            connected: 0,
            acknowledging: 0,
            absent_since: None,
            demand: None,
            answered_at: None,
            woke_at: None,
            confirmed_at: None,
            holds_until: None,
            holds_in_silence_until: None,
            unreplicated: LostWrites::Unknown,
            has_lapsed: false,
            is_replaced: false,
            has_stopped: false,
            predecessor_grants_until: None,
            unreplicated_record: None,
        }
    }

    /// Returns the server, if a promotion could lose one of its grants.
    pub fn primary(&self) -> Option<&Primary> {
        self.primary.as_ref().filter(|_| self.replicas > self.awaited)
    }

    /// Returns whether grants need a confirmation. A server with a stream can regain a replica at any
    /// time, as it does after a failover. Until then, each of its reports confirms it.
    pub fn needs_confirmations(&self) -> bool {
        self.primary().is_some() || self.primary.is_some() && self.awaited == 0
    }

    pub fn allows_grant(&self, now: Instant) -> bool {
        let window = GRANT_WINDOW + self.allowance();
        !self.needs_confirmations() || self.confirmed_at.is_some_and(|at| now < at + window)
    }

    pub fn round_trip(&self) -> Duration {
        let shortest = self.round_trips.into_iter().flatten().min();
        shortest.unwrap_or_default().min(MAX_ROUND_TRIP)
    }

    /// Returns how long a question to the authority can take, because of its distance.
    pub fn travel_time(&self) -> Duration {
        match self.chooser {
            Chooser::Name => QUESTION_ROUND_TRIPS * self.round_trip(),
            Chooser::Sentinels | Chooser::OtherPrimaries => self.round_trip(),
        }
    }

    /// Returns how much longer a confirmation counts, because the next one cannot arrive in time.
    fn allowance(&self) -> Duration {
        let awaits_name =
            self.chooser == Chooser::Name && self.absent_since.is_some() && !self.is_replaced;
        // One slow reply may have been a stall.
        match awaits_name && self.round_trips[1].is_some() {
            true => self.travel_time().saturating_sub(QUESTION_TIME),
            false => Duration::ZERO,
        }
    }

    /// Returns the age at which the answer to a question is of no use.
    pub fn question_timeout(&self) -> Duration {
        HOLD_WINDOW + self.allowance()
    }

    /// Returns whether a replica is missing, and the authority has not made up for that.
    pub fn is_doubted(&self, now: Instant) -> bool {
        self.absent_since.is_some() && !self.allows_grant(now)
    }

    /// Returns what the replicas may lack, from [`lapses_at`](Self::lapses_at) until a confirmation.
    pub fn possibly_lost(&self) -> Option<LostWrites> {
        self.has_lapsed.then_some(self.unreplicated)
    }

    /// Returns for how much longer other clients may count the grants of the server's predecessor, if it has one.
    pub fn time_left_to_predecessor(&self, now: Instant) -> Duration {
        self.predecessor_grants_until.map_or(Duration::ZERO, |until| until - now)
    }

    /// Returns whether a request that is sent now needs a health check beside it.
    pub fn needs_refresh(&self, now: Instant) -> bool {
        self.needs_confirmations() && self.demand.is_none_or(|it| it.latest + REFRESH_AFTER <= now)
    }

    /// The client holds a lock or wants one, and has requested a health check.
    pub fn on_demand(&mut self, now: Instant) {
        self.demand = Some(Demand {
            unmet_since: self.unmet_since(now).or(Some(now)),
            latest: now,
        });
    }

    pub fn on_record_written(&mut self, now: Instant) {
        self.unreplicated_record = self.primary().map(|_| now);
    }

    pub fn on_round_trip(&mut self, round_trip: Duration) {
        self.round_trips.rotate_right(1);
        self.round_trips[0] = Some(round_trip);
    }

    /// Records that the primary has replied, and returns whether that ends a silence. A server that
    /// wakes from a hang misjudges the age of the acknowledgements that have queued up.
    pub fn on_answered(&mut self, now: Instant) -> bool {
        let has_woken = self.answered_at.replace(now).is_none_or(|at| at + GRANT_WINDOW <= now);
        if has_woken {
            self.woke_at = Some(now);
        }
        has_woken
    }

    /// The primary's reply was overdue, so the authority's may be too.
    pub fn on_stall_ended(&mut self, now: Instant) {
        self.woke_at = Some(now);
    }

    /// The primary keeps no stream, or hides it.
    pub fn on_unreplicated(&mut self) {
        (self.primary, self.absent_since, self.has_lapsed) = (None, None, false);
    }

    pub fn on_report(&mut self, report: Report, asked_at: Instant) {
        let was_exempt = self.primary().is_none();
        let has_stopped = take(&mut self.has_stopped);
        if self.primary.as_ref() != Some(&report.primary) {
            // With `replicas`, a grant of the former primary would have needed this server.
            let has_awaited_all =
                self.awaited > 0 && self.primary.is_some() && self.primary().is_none();
            self.predecessor_grants_until =
                (!has_stopped && !has_awaited_all).then(|| asked_at + GRANT_WINDOW);
            // A primary keeps a stream only if it has had a replica, or was one. That replica may be about
            // to be promoted, unless the client has just followed a failover.
            let has_moved =
                self.primary.as_ref().is_some_and(|it| it.address != report.primary.address);
            let may_lack_replica = match self.chooser {
                Chooser::Name | Chooser::Sentinels => report.connected == 0 && !has_moved,
                Chooser::OtherPrimaries => false,
            };
            self.absent_since = may_lack_replica.then_some(asked_at);
            self.replicas = report.connected.max(may_lack_replica.into());
            (self.primary, self.confirmed_at) = (Some(report.primary), None);
        }
        // One that has attached since the last report may already be cut off.
        if report.connected > self.connected {
            self.replicas = self.replicas.max(report.connected);
        }
        (self.connected, self.acknowledging) = (report.connected, report.acknowledging);
        self.replicas = self.replicas.max(report.acknowledging);
        if self.acknowledging < self.replicas {
            if self.absent_since.is_none() {
                self.absent_since = Some(asked_at);
                self.confirmed_at.take_if(|at| *at < asked_at);
            }
        } else {
            self.absent_since = None;
            if let Some(time) = report.acknowledged_until {
                self.unreplicated = LostWrites::Since(time);
                self.unreplicated_record.take_if(|written_at| *written_at <= time);
            }
            self.on_confirmed(asked_at);
        }
        self.holds_in_silence_until = match self.allows_grant(asked_at) {
            true => Some(asked_at + MIN_PROMOTION_DELAY + HOLD_WINDOW),
            // The replicas can take longer than the client to return from a stall.
            false => self.holds_in_silence_until.min(self.woke_at.map(|at| at + PATIENCE)),
        };
        // Holds have needed no confirmation so far, so their time to get one starts now.
        if was_exempt {
            self.holds_until = self.holds_until.max(Some(asked_at + HOLD_WINDOW));
            if let Some(demand) = self.demand.as_mut().filter(|it| it.unmet_since.is_some()) {
                demand.unmet_since = demand.unmet_since.max(self.answered_at);
            }
        }
    }

    /// No other server had been promoted at this time.
    pub fn on_confirmed(&mut self, asked_at: Instant) {
        self.confirmed_at = self.confirmed_at.max(Some(asked_at));
        self.holds_until = self.holds_until.max(Some(asked_at + HOLD_WINDOW));
        (self.has_lapsed, self.is_replaced) = (false, false);
        if let Some(demand) = &mut self.demand
            && demand.unmet_since.take_if(|at| *at <= asked_at).is_some()
            && self.absent_since.is_some()
        {
            // The next question must not wait for another demand.
            demand.unmet_since = Some(demand.latest).filter(|at| *at > asked_at);
        }
        if self.absent_since.is_some_and(|since| since + FORGET_AFTER <= asked_at) {
            (self.replicas, self.absent_since) = (self.acknowledging, None);
        }
    }

    /// The authority names another server.
    pub fn on_replaced(&mut self, now: Instant) {
        self.confirmed_at = None;
        self.absent_since = Some(now);
        self.is_replaced = true;
    }

    /// Nothing listens at this address.
    pub fn on_refused(&mut self, address: &str, now: Instant) {
        if self.primary.as_ref().is_some_and(|it| it.address == address) {
            self.holds_until = self.holds_until.max(Some(now + HOLD_WINDOW));
            self.has_stopped = true;
        }
    }

    /// Returns when to check the primary, even if the client is idle. Only its writer can restore a record,
    /// so that has to notice a promotion in time.
    pub fn check_at(&self, now: Instant) -> Option<Instant> {
        self.primary().and(self.unreplicated_record)?;
        Some(self.demand.map_or(now, |it| it.latest + RECORD_CHECK_INTERVAL))
    }

    /// Returns when to ask the authority, unless something changes before.
    pub fn ask_at(&self, now: Instant) -> Option<Instant> {
        let unmet_since = self.primary().and(self.unmet_since(now))?;
        let due = self.confirmed_at.map_or(now, |at| at + ASK_INTERVAL);
        Some(match self.absent_since {
            Some(_) => due,
            None => due.max(unmet_since + PATIENCE),
        })
    }

    /// Returns when holds have to fall back, unless something changes before.
    pub fn lapses_at(&self, now: Instant) -> Option<Instant> {
        if self.has_lapsed {
            return None;
        }
        // After a pause of this process, the server gets a chance to reply first.
        let answer_due =
            self.primary().and(self.unmet_since(now))? + PATIENCE + 2 * self.round_trip();
        let holds_until = self.holds_until.map(|until| until + self.allowance());
        holds_until.max(self.holds_in_silence_until).max(Some(answer_due))
    }

    pub fn on_lapsed(&mut self) {
        self.has_lapsed = true;
    }

    fn unmet_since(&self, now: Instant) -> Option<Instant> {
        self.demand.filter(|it| now < it.latest + IDLE_AFTER)?.unmet_since
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    fn report(address: &str, connected: usize, acknowledging: usize) -> Report {
        Report {
            primary: Primary {
                address: address.to_owned(),
                stream_id: address.to_owned(),
            },
            connected,
            acknowledging,
            acknowledged_until: None,
        }
    }

    /// A first replica or a backup starts a stream, and its snapshot can stall the server.
    #[test]
    fn holder_has_time_for_its_first_confirmation() {
        for (chooser, connected) in [
            (Chooser::Name, 0),
            (Chooser::Sentinels, 0),
            (Chooser::OtherPrimaries, 1),
        ] {
            for (stall, time_left) in [(0, HOLD_WINDOW), (10, PATIENCE)] {
                let (mut standing, mut now) = (Standing::new(chooser, 0), Instant::now());
                for _ in 0..20 {
                    standing.on_demand(now);
                    standing.on_answered(now);
                    standing.on_unreplicated();
                    now += SECOND;
                }
                let asked_at = now;
                standing.on_demand(now);
                for _ in 0..stall {
                    now += SECOND;
                    standing.on_demand(now);
                }
                standing.on_answered(now);
                standing.on_report(report("a", connected, 0), asked_at);
                assert_eq!(standing.ask_at(now), Some(now));
                let lapses_at = standing.lapses_at(now);
                assert_eq!(lapses_at, Some(now + time_left), "{chooser:?}");
            }
        }
    }

    /// Returns the standing of a holder whose primary has just lost its replica.
    fn without_replica(chooser: Chooser, round_trips: &[u64], now: Instant) -> Standing {
        let mut standing = Standing::new(chooser, 0);
        for millis in round_trips {
            standing.on_round_trip(Duration::from_millis(*millis));
        }
        standing.on_demand(now);
        standing.on_report(report("a", 0, 0), now);
        standing
    }

    #[test]
    fn only_a_lasting_distance_prolongs_a_confirmation() {
        let now = Instant::now();
        let excess = |chooser, round_trips: &[u64]| {
            without_replica(chooser, round_trips, now).lapses_at(now).unwrap() - now - HOLD_WINDOW
        };
        assert_eq!(excess(Chooser::Name, &[150; 3]), Duration::ZERO);
        assert_eq!(excess(Chooser::Name, &[1000]), Duration::ZERO);
        assert_eq!(excess(Chooser::Name, &[1, 5000, 5000]), Duration::ZERO);
        assert_eq!(excess(Chooser::Sentinels, &[250; 3]), Duration::ZERO);
        assert_eq!(excess(Chooser::Name, &[250; 2]), SECOND);
    }

    #[test]
    fn replaced_primary_gets_no_allowance() {
        let now = Instant::now();
        let mut standing = without_replica(Chooser::Name, &[250; 3], now);
        standing.on_replaced(now);
        assert_eq!(standing.lapses_at(now), Some(now + HOLD_WINDOW));
    }

    #[test]
    fn slow_answer_does_not_delay_the_next_question() {
        let asked_at = Instant::now();
        let mut standing = without_replica(Chooser::Name, &[140; 3], asked_at);
        standing.on_demand(asked_at + SECOND);
        standing.on_confirmed(asked_at);
        let due = standing.ask_at(asked_at + SECOND);
        assert_eq!(due, Some(asked_at + ASK_INTERVAL));
    }

    #[test]
    fn idle_client_notices_the_replicas_that_a_new_primary_has_gained() {
        for chooser in [Chooser::Sentinels, Chooser::OtherPrimaries] {
            let (mut standing, moved_at) = (Standing::new(chooser, 0), Instant::now());
            standing.on_report(report("old", 2, 2), moved_at);
            standing.on_report(report("new", 0, 0), moved_at);
            assert!(standing.allows_grant(moved_at));

            let later = moved_at + 10 * SECOND;
            assert!(standing.needs_refresh(later) && !standing.allows_grant(later));
            standing.on_demand(later);
            assert_eq!(standing.lapses_at(later), None);
            standing.on_report(report("new", 2, 0), later);
            assert!(!standing.allows_grant(later));
            assert_eq!(standing.ask_at(later), Some(later));
        }
    }
}
