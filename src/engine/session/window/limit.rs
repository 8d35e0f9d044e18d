//! How many requests may be in flight to one server. A state machine without I/O.
//!
//! As in TCP Vegas, the signal is delay. A reply is *late* if it took clearly longer than the shortest
//! recent round trip plus the [jitter](super::jitter), which means that requests queue on the server.
//!
//! | Event | The limit |
//! |---|---|
//! | A prompt reply, while requests wait in the client | Grows, at most to double in a round trip, as in slow start |
//! | A prompt reply, while only releases wait | The same, up to four times what was in use |
//! | A prompt reply, while none wait | Falls to twice what was in use |
//! | A late reply | Falls to a third of what would have been prompt, once per round trip (multiplicative decrease) |
//! | A failure, or a pause without requests | Falls to its minimum |
//!
//! Only *recent* round trips count, so that a server which has become slow or distant is soon used in
//! full again. A standing queue would look the same. But all clients see the same delay, and cut their
//! limits together and deeply, so the queue keeps draining.
//!
//! Growth takes round trips, which a caller would notice on a distant server. So callers may also send
//! a *burst*, like TCP's initial window, unless a reply was late recently. It is enough to keep an idle
//! server busy. Background work may not, because a whole fleet starts it at the same moment. If distant
//! callers do so too, the server has to work off one burst from each.

use std::time::Duration;

use tokio::time::Instant;

use super::jitter::{Jitter, is_spike};

/// The default minimum, and the lowest that can be set.
pub const MIN_WINDOW: u32 = 2;
pub const MAX_WINDOW: u32 = 4096;

/// A late reply cuts the limit to what would have been prompt, divided by this.
const CUT: f64 = 3.0;

/// What a prompt reply adds at least for each of its requests, while others wait.
const MIN_GROWTH: f64 = 0.5;

/// The limit's multiple of what was in use: while no request waits, and while only releases do.
const SLACK: f64 = 2.0;
const SLACK_FOR_RELEASES: f64 = 4.0;

/// Releases may take this share of the limit.
const SPARE_SHARE: f64 = 0.5;

/// A reply is useless once its caller has left, whatever delayed it. So while callers time out, the
/// allowance for jitter is limited to this share of their timeout.
const SHARE_OF_TIMEOUT: f64 = 1.0 / 6.0;

/// A reply is late if it exceeds the shortest recent round trip by this, plus a share of the
/// long-term minimum, or of a steady recent one.
const QUEUE_ALLOWANCE: Duration = Duration::from_millis(50);
const SHARE_OF_MINIMUM: f64 = 0.5;

/// A round trip is recent for one or two epochs. On a slow server, an epoch is several round trips.
const MIN_EPOCH: Duration = Duration::from_secs(1);
const ROUND_TRIPS_PER_EPOCH: u32 = 4;

/// The long-term minimum covers these longer epochs, and so outlasts a standing queue.
const LONG_TERM_EPOCH: Duration = Duration::from_secs(30);

/// A burst is this many requests, plus what a fast server executes within a round trip.
const MIN_BURST: f64 = 32.0;
const FAST_REQUEST: Duration = Duration::from_micros(25);
const MAX_BASE_ROUND_TRIP: Duration = Duration::from_millis(100);

/// The base round trip is the shortest one, less this multiple of its difference from the next.
const VARIATION_PENALTY: u32 = 4;

/// A sustained limit of n requests implies a propagation delay of n times this.
const DELAY_PER_REQUEST: Duration = FAST_REQUEST.saturating_mul(2);

/// There are no bursts for this long after a late reply or a failure.
const BURST_PAUSE: Duration = Duration::from_secs(2);

pub struct Limit {
    limit: f64,
    minimum: f64,
    in_flight: u32,
    round_trips: Option<RoundTrips>,
    /// The two shortest round trips of requests that had none of ours ahead.
    shortest_ever: [Duration; 2],
    cut_at: Option<Instant>,
    /// Requests have been waiting ever since a late reply, so a burst would only repeat the overload.
    is_behind: bool,
    /// The latest reply, or request with no other in flight.
    active_at: Instant,
    jitter: Jitter,
    /// The largest allowance for jitter that still fits the callers' timeouts.
    max_jitter: Duration,
}

/// Requests that were sent together, and count until their reply.
#[derive(Clone, Copy)]
pub struct Sent {
    pub at: Instant,
    count: u32,
    /// Including these.
    in_flight: u32,
    /// The latest round trip when these were sent.
    previous_round_trip: Duration,
}

struct RoundTrips {
    latest: Duration,
    latest_at: Instant,
    recent: WindowedMin,
    long_term: WindowedMin,
}

/// The shortest round trip of two epochs.
#[derive(Clone, Copy)]
struct WindowedMin {
    in_epoch: Duration,
    in_previous_epoch: Duration,
    epoch_start: Instant,
}

/// Whether requests wait in the client.
#[derive(Clone, Copy)]
pub enum Demand {
    Backlog,
    /// Only requests that need [spare room](Limit::has_spare_room).
    Releases,
    Met,
}

impl Limit {
    pub fn new(minimum: u32, now: Instant) -> Self {
        Self {
            limit: minimum.into(),
            minimum: minimum.into(),
            in_flight: 0,
            round_trips: None,
            shortest_ever: [Duration::MAX; 2],
            cut_at: None,
            is_behind: false,
            active_at: now,
            jitter: Jitter::new(now),
            max_jitter: Duration::MAX,
        }
    }

    pub fn get(&self) -> u32 {
        self.limit as u32
    }

    pub fn is_unused(&self) -> bool {
        self.in_flight == 0
    }

    pub fn has_room(&self) -> bool {
        f64::from(self.in_flight + 1) <= self.limit
    }

    /// Returns whether a request without a caller would delay no other. While the server is busy,
    /// that holds only for one request after an idle period, which finds out whether it still is.
    pub fn has_spare_room(&self, now: Instant) -> bool {
        if let Some(trips) = &self.round_trips
            && trips.latest > trips.long_term.get() + allowance(trips.long_term.get())
        {
            return self.in_flight == 0 && now - trips.latest_at > self.late_after();
        }
        f64::from(self.in_flight + 1) <= self.burst().min(self.limit * SPARE_SHARE)
    }

    pub fn has_room_in_burst(&self, now: Instant) -> bool {
        f64::from(self.in_flight) < self.burst()
            && !self.are_bursts_paused(now)
            && now - self.active_at <= self.late_after()
    }

    pub fn latest_round_trip(&self) -> Duration {
        self.round_trips.as_ref().map_or(Duration::ZERO, |it| it.latest)
    }

    pub fn on_send(&mut self, count: u32, now: Instant) -> Sent {
        if self.in_flight == 0 {
            if now - self.active_at > self.late_after() {
                (self.limit, self.is_behind) = (self.minimum, false);
            }
            self.active_at = now;
        }
        self.in_flight += count;
        Sent {
            at: now,
            count,
            in_flight: self.in_flight,
            previous_round_trip: self.latest_round_trip(),
        }
    }

    /// Ends requests that tell nothing about the server, because they completed without waiting.
    pub fn on_skipped(&mut self, sent: Sent) {
        self.in_flight -= sent.count;
    }

    pub fn on_failure(&mut self, sent: Sent, now: Instant) {
        self.in_flight -= sent.count;
        (self.limit, self.cut_at) = (self.minimum, Some(now));
    }

    pub fn on_reply(&mut self, sent: Sent, demand: Demand, now: Instant) {
        self.in_flight -= sent.count;
        self.active_at = now;
        let round_trip = now - sent.at;
        if sent.in_flight == sent.count {
            let [first, second] = self.shortest_ever;
            self.shortest_ever = [first.min(round_trip), round_trip.clamp(first, second)];
        }
        let round_trips = self.round_trips.get_or_insert(RoundTrips::new(round_trip, now));
        round_trips.record(round_trip, now);
        let shortest = round_trips.recent.get();
        self.jitter.forget_old_spikes(now);
        if self.cut_at.is_some_and(|at| sent.at < at) {
            return;
        }
        let (late_after, in_use) = (self.late_after(), f64::from(sent.in_flight));
        self.measure_jitter(sent, round_trip);
        self.is_behind &= matches!(demand, Demand::Backlog);
        let limit = match demand {
            _ if round_trip > late_after => {
                (self.cut_at, self.is_behind) = (Some(now), true);
                in_use * late_after.div_duration_f64(round_trip) / CUT
            }
            Demand::Backlog => {
                // It never stops growing, or the queue would settle just short of late.
                let headroom = (late_after - round_trip).div_duration_f64(late_after - shortest);
                self.limit.max(in_use) + f64::from(sent.count) * headroom.max(MIN_GROWTH)
            }
            Demand::Releases => {
                (self.limit + f64::from(sent.count)).min(SLACK_FOR_RELEASES * in_use)
            }
            Demand::Met => self.limit.min(SLACK * in_use),
        };
        self.limit = limit.clamp(self.minimum, MAX_WINDOW.into());
    }

    /// Records the callers' timeout if slow replies are making them reach it, and otherwise `None`.
    pub fn set_caller_timeout(&mut self, timeout: Option<Duration>) {
        let fitting = |it: Duration| it.mul_f64(SHARE_OF_TIMEOUT).saturating_sub(QUEUE_ALLOWANCE);
        self.max_jitter = timeout.map_or(Duration::MAX, fitting);
    }

    fn are_bursts_paused(&self, time: Instant) -> bool {
        self.is_behind || self.cut_at.is_some_and(|at| time - at < BURST_PAUSE)
    }

    /// The bursts of a fleet cause spikes too. So while they are allowed, a spike is doubtful unless the
    /// jitter already explains it.
    fn measure_jitter(&mut self, sent: Sent, round_trip: Duration) {
        let late_after = self.late_after();
        if sent.previous_round_trip <= late_after
            && round_trip > self.late_without_jitter()
            && is_spike(sent.previous_round_trip, round_trip)
        {
            if round_trip <= late_after || self.are_bursts_paused(sent.at) {
                self.jitter.record_spike(round_trip);
            } else {
                self.jitter.record_doubtful_spike(round_trip);
            }
        }
    }

    fn burst(&self) -> f64 {
        MIN_BURST + self.base_round_trip().div_duration_f64(FAST_REQUEST)
    }

    /// To a new client, a busy server looks distant. But only propagation delay repeats exactly.
    fn base_round_trip(&self) -> Duration {
        match self.shortest_ever {
            [_, Duration::MAX] => Duration::ZERO,
            [first, second] => first
                .min(MAX_BASE_ROUND_TRIP)
                .saturating_sub(VARIATION_PENALTY * (second - first)),
        }
    }

    fn late_after(&self) -> Duration {
        self.late_without_jitter() + self.jitter.get().min(self.max_jitter)
    }

    fn late_without_jitter(&self) -> Duration {
        let Some(RoundTrips {
            recent, long_term, ..
        }) = &self.round_trips
        else {
            return QUEUE_ALLOWANCE;
        };
        // The allowance must not grow with a standing queue, or each queue would allow a longer one. But
        // a limit becomes large only if the delay is steady, which shows that the propagation delay
        // has grown.
        let steady = recent.get().min(DELAY_PER_REQUEST.mul_f64(self.limit));
        recent.get() + allowance(steady.max(long_term.get()))
    }
}

fn allowance(minimum: Duration) -> Duration {
    QUEUE_ALLOWANCE + minimum.mul_f64(SHARE_OF_MINIMUM)
}

impl RoundTrips {
    fn new(first: Duration, now: Instant) -> Self {
        let shortest = WindowedMin {
            in_epoch: first,
            in_previous_epoch: first,
            epoch_start: now,
        };
        Self {
            latest: first,
            latest_at: now,
            recent: shortest,
            long_term: shortest,
        }
    }

    fn record(&mut self, round_trip: Duration, now: Instant) {
        (self.latest, self.latest_at) = (round_trip, now);
        let epoch = MIN_EPOCH.max(ROUND_TRIPS_PER_EPOCH * self.recent.get());
        self.recent.record(round_trip, epoch, now);
        self.long_term.record(round_trip, LONG_TERM_EPOCH, now);
    }
}

impl WindowedMin {
    fn record(&mut self, round_trip: Duration, epoch: Duration, now: Instant) {
        if now - self.epoch_start >= epoch {
            self.in_previous_epoch = self.in_epoch;
            (self.in_epoch, self.epoch_start) = (round_trip, now);
        }
        self.in_epoch = self.in_epoch.min(round_trip);
    }

    fn get(&self) -> Duration {
        self.in_epoch.min(self.in_previous_epoch)
    }
}

#[cfg(test)]
mod tests;
