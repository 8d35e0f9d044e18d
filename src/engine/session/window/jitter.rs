//! Estimates jitter: uneven delay that sending less cannot cure. A state machine without I/O.
//!
//! Another application's slow commands, a disk, a pooler or a CPU quota delay some replies far more than
//! others. Each slow reply would cut the [limit](super::limit), which would then stay at its minimum.
//!
//! A fleet's own queue builds up gradually: without bursts, no limit more than doubles in a round trip.
//! So a latency spike, in which a round trip grows faster than that, has another cause. The estimate
//! follows from the longest recent spike, and a reply may take that much longer before it is late.
//!
//! * Lookups are throttled until the first spikes, which takes about ten round trips. The estimate then
//!   lasts for as long as spikes recur.
//! * Delay that is uneven but never short, as on a distant server, has no spikes. It looks just like a
//!   large fleet's queue, and only a higher minimum helps.
//! * Under overload, a fleet's queue grows by the estimate, so that is capped.

use std::mem::take;
use std::time::Duration;

use tokio::time::Instant;

/// A round trip is a spike if it exceeds this multiple of the previous one.
const SPIKE_RATIO: u32 = 3;

/// One spike can be the start of an overload, such as a whole fleet that reconnects.
const MIN_SPIKES: u32 = 2;

/// Two spikes are alike if they differ by less than this share.
const LIKENESS: f64 = 0.1;

/// The jitter is this multiple of the longest spike, since a few samples miss the extremes.
const MARGIN: f64 = 1.5;
const MAX_JITTER: Duration = Duration::from_secs(1);

/// A spike is recent for one or two epochs.
const EPOCH: Duration = Duration::from_secs(15);

pub struct Jitter {
    epoch_start: Instant,
    in_epoch: Spikes,
    in_previous_epoch: Spikes,
}

#[derive(Clone, Copy, Default)]
struct Spikes {
    count: u32,
    longest: Duration,
    /// The latest one that has not counted.
    doubtful: Option<Duration>,
}

/// A round trip above [`MAX_JITTER`] is a stall, not a spike.
pub fn is_spike(previous: Duration, round_trip: Duration) -> bool {
    SPIKE_RATIO * previous < round_trip && round_trip <= MAX_JITTER
}

impl Jitter {
    pub fn new(now: Instant) -> Self {
        Self {
            epoch_start: now,
            in_epoch: Spikes::default(),
            in_previous_epoch: Spikes::default(),
        }
    }

    pub fn get(&self) -> Duration {
        let (current, previous) = (self.in_epoch, self.in_previous_epoch);
        if current.count + previous.count < MIN_SPIKES {
            return Duration::ZERO;
        }
        current.longest.max(previous.longest).mul_f64(MARGIN).min(MAX_JITTER)
    }

    pub fn record_spike(&mut self, round_trip: Duration) {
        tracing::trace!(?round_trip, "the cache window allows for uneven delay");
        let is_alike = |it: &mut Duration| it.abs_diff(round_trip) < round_trip.mul_f64(LIKENESS);
        self.in_epoch.count += 1 + u32::from(self.in_epoch.doubtful.take_if(is_alike).is_some());
        self.in_epoch.longest = self.in_epoch.longest.max(round_trip);
    }

    /// It counts only if a counted spike of a similar length follows in this epoch, as under a CPU quota.
    pub fn record_doubtful_spike(&mut self, round_trip: Duration) {
        self.in_epoch.doubtful = Some(round_trip);
    }

    pub fn forget_old_spikes(&mut self, now: Instant) {
        let age = now - self.epoch_start;
        if age >= EPOCH {
            let ended = take(&mut self.in_epoch);
            self.in_previous_epoch = if age < 2 * EPOCH {
                ended
            } else {
                Spikes::default()
            };
            self.epoch_start = now;
        }
    }
}
