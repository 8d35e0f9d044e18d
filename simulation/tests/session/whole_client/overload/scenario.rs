//! A fleet, its traffic and one disturbance, and the bounds that follow from them.

use std::time::Duration;

use crate::fleet::{FAR, NEAR, Speed};
use crate::uneven::{Delay, SMALL_QUOTA};
use crate::{MILLI, SECOND, pick};

/// The time in which the server serves one unbatched request of every client. It takes Redis about
/// as long to serve a batched one for each of 500 clients.
pub const ROUND: Duration = Duration::from_millis(10);

pub const PAGE_SIZE: usize = 10;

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
    fn blind_burst(&self) -> Duration {
        match self.disturbance {
            Disturbance::Burst if self.round_trip > NEAR => self.entries as u32 * ROUND * 2 / 3,
            _ => Duration::ZERO,
        }
    }

    /// Returns the time from the disturbance to the steady state: three times what the server needs
    /// for the necessary requests, and an allowance for timeouts, retries and measuring jitter.
    pub fn recovery_bound(&self) -> Duration {
        let requests_per_entry = match self.disturbance {
            // The old hold is released as well.
            Disturbance::Clear | Disturbance::Failover(_) => 2,
            Disturbance::Stall(_) if self.outlasts_short_leases() => 2,
            _ => 1,
        };
        let allowance = 3 * SECOND + 20 * self.delay.longest();
        self.outage() + 3 * requests_per_entry * self.entries as u32 * ROUND + allowance
    }

    /// Returns the longest wait of any lookup. At high demand, even the necessary requests queue.
    pub fn lookup_bound(&self) -> Option<Duration> {
        let is_reconnect = matches!(self.disturbance, Disturbance::Reconnect(_));
        (is_reconnect && self.demand < 1.0).then_some(2 * SECOND)
    }

    /// Returns whether the outage itself can end a volume or handoff lease, and so cause errors.
    pub fn outlasts_short_leases(&self) -> bool {
        self.outage() >= 3 * SECOND
    }
}
