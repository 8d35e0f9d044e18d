//! A fleet, its traffic and one disturbance, and the bounds that follow from them.

use std::time::Duration;

use crate::engine::MIN_WINDOW;
use crate::engine::cache_timing::MIN_LOOKUP_TIMEOUT;
use crate::error::{LockError, TimeoutCause};
use crate::fleet::{FAR, LEASE, NEAR, Speed, UNAVAILABLE_AFTER};
use crate::uneven::{Delay, SMALL_QUOTA};
use crate::{MILLI, SECOND, pick};

/// The time in which the server serves one unbatched request of every client. It takes Redis about
/// as long to serve a batched one for each of 500 clients.
pub const ROUND: Duration = Duration::from_millis(10);

pub const PAGE_SIZE: usize = 10;

/// The most that a lapsed entry costs: a new hold, the check of the old one, the release of both if
/// the caller has left by then, and the hold of the next lookup.
const REQUESTS_PER_LAPSED_ENTRY: u32 = 5;

/// A stall of this length can end a volume or handoff lease.
const LONG_STALL: Duration = Duration::from_secs(3);

/// A time that nearly all scenarios meet, and one that all do.
#[derive(Clone, Copy, Debug)]
pub struct Bound {
    pub usual: Duration,
    pub worst: Duration,
}

#[derive(Clone, Copy, Debug)]
pub struct Scenario {
    pub disturbance: Disturbance,
    pub caller: Caller,
    /// The rate of lookups, as a multiple of what the server can serve as misses.
    pub demand: f64,
    pub clients: usize,
    /// In each client.
    pub entries: usize,
    pub round_trip: Duration,
    pub delay: Delay,
}

#[derive(Clone, Copy, PartialEq, Debug)]
pub enum Disturbance {
    Reconnect(Duration),
    /// The server stops, and the connections stay open.
    Stall(Duration),
    /// Half of the keys were written recently, so their writers repeat the invalidations.
    Failover(Duration),
    Clear,
    ColdStart,
    /// Each client looks up as many new keys as it has entries, all at once.
    Burst,
}

#[derive(Clone, Copy, Debug)]
pub enum Caller {
    Timeout(Duration),
    ReadThrough(Duration),
    NoTimeout,
    Page,
    /// Each load looks up another key.
    Nested,
}

impl Caller {
    /// Returns how many consecutive keys one lookup needs.
    pub fn keys(self) -> usize {
        match self {
            Self::Page => PAGE_SIZE,
            Self::Nested => 2,
            _ => 1,
        }
    }
}

impl Scenario {
    /// Each block of 30 seeds combines each disturbance with each caller. The first two blocks have low
    /// and high demand on an even server, and the next two high demand on uneven ones.
    pub fn generate(seed: u64) -> Self {
        fastrand::seed(seed);
        let round_trip = pick(&[NEAR, NEAR, 20 * MILLI, FAR]);
        let disturbances = [
            Disturbance::Reconnect(pick(&[10, 200]) * MILLI),
            Disturbance::Stall(pick(&[1, 3, 8]) * SECOND),
            Disturbance::Failover(pick(&[200, 2000]) * MILLI),
            Disturbance::Clear,
            Disturbance::ColdStart,
            Disturbance::Burst,
        ];
        let [low, high] = [pick(&[0.1, 0.25]), pick(&[2.0, 3.0])];
        let (clients, entries) = pick(&[(2, 1000), (2, 600), (3, 500), (5, 300), (10, 100)]);
        let pauses = Delay::Pauses(pick(&[100, 200]) * MILLI);
        let blocks = [
            (low, Delay::Even),
            (high, Delay::Even),
            (high, SMALL_QUOTA),
            (high, pauses),
            (low, SMALL_QUOTA),
            (low, pauses),
        ];
        let (demand, delay) = blocks[(seed / 30 % 6) as usize];
        // Only a near server has jitter that clients can measure.
        let round_trip = match delay {
            Delay::Even => round_trip,
            _ => round_trip.min(20 * MILLI),
        };
        let slowest_reply = round_trip + delay.longest();
        let callers = [
            Caller::Timeout(500 * MILLI + 2 * slowest_reply),
            Caller::ReadThrough(200 * MILLI + 2 * slowest_reply),
            Caller::NoTimeout,
            Caller::Page,
            Caller::Nested,
        ];
        Self {
            disturbance: disturbances[(seed % 6) as usize],
            caller: callers[(seed / 6 % 5) as usize],
            demand,
            clients,
            entries,
            round_trip,
            delay,
        }
    }

    pub fn speed(&self) -> Speed {
        Speed::with_unbatched(ROUND / self.clients as u32)
    }

    /// Returns the mean time between two lookups of one client.
    pub fn lookup_gap(&self) -> Duration {
        ROUND.div_f64(self.demand) * self.caller.keys() as u32
    }

    pub fn outage(&self) -> Duration {
        match self.disturbance {
            Disturbance::Reconnect(length)
            | Disturbance::Stall(length)
            | Disturbance::Failover(length) => length,
            _ => Duration::ZERO,
        }
    }

    /// Returns a lease that survives the outage, and a renewal that takes three seconds after it.
    pub fn holder_lease(&self) -> Duration {
        (self.outage() + self.blind_burst() + 4 * SECOND) * 3 / 2
    }

    /// Returns the server's time for what distant clients send before any reply can slow them down.
    /// They cannot hold that back, and still fill a cache from an idle server in one round trip.
    ///
    /// A batched request takes two thirds of an unbatched one. Each is followed by a release, because
    /// it times out or its caller leaves.
    fn blind_burst(&self) -> Duration {
        match self.disturbance {
            Disturbance::Burst if self.round_trip > NEAR => 2 * self.entries as u32 * ROUND * 2 / 3,
            _ => Duration::ZERO,
        }
    }

    /// Returns the time for one request per entry, if the windows never grow.
    ///
    /// A client allows for uneven delay only once it has seen two spikes, and only as far as its
    /// callers' timeouts permit. That is a matter of chance, so only the minimum window is certain.
    fn throttled_pass(&self) -> Duration {
        let slowest_reply = self.round_trip + self.delay.longest() + MIN_WINDOW * ROUND;
        self.entries as u32 * slowest_reply / MIN_WINDOW
    }

    /// Returns the time from the disturbance to the steady state.
    ///
    /// It is usually three times what the server needs for the necessary requests, and an allowance
    /// for timeouts, retries and measuring jitter. After a burst or under uneven delay, the fleet's
    /// own requests can outlast the volume leases, so that every entry lapses and is replaced through
    /// the minimum window.
    ///
    /// A blind burst stalls the server before that work begins. The worst bound already counts its
    /// requests.
    pub fn recovery_bound(&self) -> Bound {
        let requests_per_entry = match self.disturbance {
            // The old hold is released as well.
            Disturbance::Clear | Disturbance::Failover(_) => 2,
            Disturbance::Stall(_) if self.outlasts_short_leases() => 2,
            _ => 1,
        };
        let allowance = 3 * SECOND + 20 * self.delay.longest();
        let refill =
            self.outage() + 3 * requests_per_entry * self.entries as u32 * ROUND + allowance;
        let worst = match (self.disturbance, self.delay) {
            (Disturbance::Burst, _) | (_, Delay::Pauses(_) | Delay::Quota(_)) => {
                refill + REQUESTS_PER_LAPSED_ENTRY * self.throttled_pass()
            }
            _ => refill,
        };
        let usual = refill + self.blind_burst();
        Bound { usual, worst }
    }

    /// Returns the longest wait of any lookup. At high demand, even the necessary requests queue.
    ///
    /// Under uneven delay, low demand can exceed the minimum window too. The backlog is served in
    /// order, and has at most one request per entry.
    pub fn lookup_bound(&self) -> Option<Bound> {
        let is_reconnect = matches!(self.disturbance, Disturbance::Reconnect(_));
        let usual = 2 * SECOND;
        let worst = match self.delay {
            Delay::Even => usual,
            _ => usual + self.throttled_pass(),
        };
        (is_reconnect && self.demand < 1.0).then_some(Bound { usual, worst })
    }

    /// Returns whether `error` has a documented cause. To the other clients, a blind burst is a stall.
    pub fn explains(&self, error: &LockError, slowest_lookup: Duration) -> bool {
        match error {
            LockError::Unavailable(_) => {
                self.outlasts_short_leases() || self.blind_burst() >= UNAVAILABLE_AFTER
            }
            LockError::Lost | LockError::Interrupted { .. } => {
                self.outlasts_short_leases() || self.blind_burst() >= LONG_STALL
            }
            LockError::TimedOut { .. } if self.outlasts_short_leases() => true,
            LockError::TimedOut { cause, .. } => match cause {
                // The load's own lookup waits for the window, while a writer waits for the load.
                TimeoutCause::OwnLoad => {
                    matches!(self.caller, Caller::Nested) && slowest_lookup >= LEASE
                }
                TimeoutCause::Wait => {
                    slowest_lookup.min(self.recovery_bound().worst) >= MIN_LOOKUP_TIMEOUT
                }
            },
            _ => false,
        }
    }

    fn outlasts_short_leases(&self) -> bool {
        self.outage() >= LONG_STALL
    }
}
