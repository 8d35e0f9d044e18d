//! Keeps a [`Standing`] informed, asks the authority when it says so, and makes grants wait for it.
//!
//! This file imports only `protocol` and its siblings, because the simulation includes it by path.

use std::convert::Infallible;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use futures_util::stream::{FuturesUnordered, StreamExt};
use tokio::sync::Notify;
use tokio::time::{Instant, timeout, timeout_at};

use super::authority::{Authority, Verdict};
use super::standing::{ASK_INTERVAL, Primary, Report, Standing};
use crate::protocol::LostWrites;

/// How long a grant waits for a confirmation. It grows with the round trip.
const CONFIRMATION_TIMEOUT: Duration = Duration::from_secs(1);
const RETRY_DELAY: Duration = Duration::from_millis(400);
/// How long a question has before another is started beside it. One lost packet can hang a lookup for 5 s.
const HANGING_QUESTION: Duration = Duration::from_millis(600);
/// A reply that exceeds the round trip by more than the first may come from a server that has just woken.
/// By more than the second, it does.
const TOLERATED_DELAY: Duration = Duration::from_millis(25);
const STALL: Duration = Duration::from_millis(400);

/// The error for a grant that does not count.
pub const UNCONFIRMED: &str = "the server may no longer be the primary: a replica is not \
     acknowledging it, and nothing else confirms it";

/// The standing of one connection's primary, through all its sockets.
pub struct Detector {
    standing: Mutex<Standing>,
    /// Spares a server without replicas the mutex and the clock.
    is_needed: AtomicBool,
    /// Wakes grants in the order in which they came.
    changed: Notify,
}

impl Detector {
    pub fn new(standing: Standing) -> Self {
        Self {
            is_needed: AtomicBool::new(standing.needs_confirmations()),
            standing: Mutex::new(standing),
            changed: Notify::new(),
        }
    }

    /// Returns the detector for the cluster node that has replaced this one. Until that replies, the
    /// holds still depend on the former primary.
    pub fn successor(&self) -> Self {
        Self::new(self.standing().clone())
    }

    pub fn allows_grant(&self) -> bool {
        !self.is_needed.load(Relaxed) || self.standing().allows_grant(Instant::now())
    }

    /// Like [`allows_grant`](Self::allows_grant), for a reply that may have waited to be read. If its
    /// socket is no longer the current one, the confirmation can be that of another server.
    pub fn allows_grant_through(&self, is_current_socket: impl FnOnce() -> bool) -> bool {
        !self.is_needed.load(Relaxed) || self.allows_grant() && is_current_socket()
    }

    pub fn is_doubted(&self) -> bool {
        self.standing().is_doubted(Instant::now())
    }

    pub fn possibly_lost(&self) -> Option<LostWrites> {
        self.standing().possibly_lost()
    }

    pub fn time_left_to_predecessor(&self) -> Duration {
        self.standing().time_left_to_predecessor(Instant::now())
    }

    /// Keeps the client watching its primary until the replicas have the record.
    pub fn on_record_written(&self) {
        self.update(|standing| standing.on_record_written(Instant::now()));
    }

    /// Must precede each lock request. Returns whether a health check has to accompany it.
    pub fn on_request(&self) -> bool {
        let is_due = self.is_needed.load(Relaxed) && self.standing().needs_refresh(Instant::now());
        if is_due {
            self.on_demand();
        }
        is_due
    }

    /// Must precede each health check that a holder requests.
    pub fn on_demand(&self) {
        self.update(|standing| standing.on_demand(Instant::now()));
    }

    /// Waits briefly for a confirmation, and returns whether grants count. A health check must have been
    /// requested.
    pub async fn confirm(&self) -> bool {
        let deadline = {
            let standing = self.standing();
            let for_question = standing.travel_time().max(CONFIRMATION_TIMEOUT);
            Instant::now() + for_question + 2 * standing.round_trip()
        };
        loop {
            // Created before the check, so that no change is missed.
            let changed = self.changed.notified();
            if self.allows_grant() {
                return true;
            }
            if timeout_at(deadline, changed).await.is_err() {
                return false;
            }
        }
    }

    /// Records a handshake. `report` is `None` if the server has no stream.
    pub fn on_connected(&self, report: Option<Report>, asked_at: Instant, round_trip: Duration) {
        self.update(|standing| {
            standing.on_round_trip(round_trip);
            standing.on_answered(Instant::now());
            apply(standing, report, asked_at);
        });
    }

    /// Records a health check. Returns `false` if its reply cannot be trusted, and it has to be repeated.
    pub fn on_checked(&self, report: Option<Report>, asked_at: Instant) -> bool {
        let (now, round_trip) = (Instant::now(), self.standing().round_trip());
        let delay = (now - asked_at).saturating_sub(round_trip);
        let is_late = delay > TOLERATED_DELAY;
        self.update(|standing| {
            standing.on_round_trip(now - asked_at);
            let has_woken = standing.on_answered(now);
            if delay > STALL {
                standing.on_stall_ended(now);
            }
            let is_credible = !(has_woken && is_late) || standing.primary().is_none();
            if is_credible {
                apply(standing, report, asked_at);
            }
            is_credible
        })
    }

    /// The authority has named the current server.
    pub fn on_confirmed(&self, asked_at: Instant) {
        self.update(|standing| standing.on_confirmed(asked_at));
    }

    /// Nothing listens at this address.
    pub fn on_refused(&self, address: &str) {
        self.update(|standing| standing.on_refused(address, Instant::now()));
    }

    /// Runs for as long as the connection does, whether or not it has a socket.
    pub async fn run(&self, authority: &impl Authority) -> Infallible {
        tokio::select! {
            biased;
            never = self.keep_asking(authority) => never,
            never = self.watch_for_lapse(authority) => never,
            never = self.keep_checking(authority) => never,
        }
    }

    async fn keep_checking(&self, authority: &impl Authority) -> Infallible {
        loop {
            self.until(Standing::check_at).await;
            self.on_demand();
            authority.check_primary();
        }
    }

    /// Questions overlap, because a distant authority takes longer to answer than a confirmation lasts.
    async fn keep_asking(&self, authority: &impl Authority) -> Infallible {
        let mut questions = FuturesUnordered::new();
        let mut asked_at: Option<Instant> = None;
        loop {
            let pause = match questions.is_empty() {
                true => RETRY_DELAY,
                false => (HANGING_QUESTION + 6 * self.standing().round_trip()).min(ASK_INTERVAL),
            };
            let earliest = asked_at.map(|at| at + pause);
            let due = self.until(|standing, now| earliest.max(Some(standing.ask_at(now)?)));
            tokio::select! {
                biased;
                Some(verdict) = questions.next() => match verdict {
                    Verdict::Confirmed(at) => self.on_confirmed(at),
                    Verdict::Replaced => {
                        questions.clear();
                        self.update(|standing| standing.on_replaced(Instant::now()));
                        authority.on_replaced();
                    }
                    Verdict::Unknown => {}
                },
                primary = due => {
                    asked_at = Some(Instant::now());
                    questions.push(self.ask(authority, primary));
                }
            }
        }
    }

    async fn ask(&self, authority: &impl Authority, primary: Primary) -> Verdict {
        let limit = self.standing().question_timeout();
        match timeout(limit, authority.ask(&primary)).await {
            // The client may have moved meanwhile.
            Ok(verdict) if self.standing().primary() == Some(&primary) => verdict,
            _ => Verdict::Unknown,
        }
    }

    async fn watch_for_lapse(&self, authority: &impl Authority) -> Infallible {
        loop {
            let primary = self.until(Standing::lapses_at).await;
            self.update(Standing::on_lapsed);
            authority.on_lapsed(&primary);
        }
    }

    /// Waits for a time that can change, and returns the primary that it concerns.
    async fn until(&self, time: impl Fn(&Standing, Instant) -> Option<Instant>) -> Primary {
        loop {
            let (changed, now) = (self.changed.notified(), Instant::now());
            let due = {
                let standing = self.standing();
                time(&standing, now).zip(standing.primary().cloned())
            };
            match due {
                Some((at, primary)) if at <= now => return primary,
                Some((at, _)) => drop(timeout_at(at, changed).await),
                None => changed.await,
            }
        }
    }

    fn update<T>(&self, change: impl FnOnce(&mut Standing) -> T) -> T {
        let mut standing = self.standing();
        let output = change(&mut standing);
        let is_needed = standing.needs_confirmations();
        let was_needed = self.is_needed.swap(is_needed, Relaxed);
        drop(standing);
        if is_needed || was_needed {
            self.changed.notify_waiters();
        }
        output
    }

    fn standing(&self) -> MutexGuard<'_, Standing> {
        self.standing.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn apply(standing: &mut Standing, report: Option<Report>, asked_at: Instant) {
    match report {
        Some(report) => standing.on_report(report, asked_at),
        None => standing.on_unreplicated(),
    }
}
