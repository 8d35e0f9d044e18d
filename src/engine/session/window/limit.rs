//! How many requests may be in flight to one server. A state machine without I/O.
//!
//! As in TCP Vegas, the signal is delay. A reply is *late* if it took clearly longer than the shortest
//! recent round trip, which means that requests queue on the server.
//!
//! | Event | The limit |
//! |---|---|
//! | A prompt reply, while requests wait in the client | Grows, at most to double in a round trip |
//! | A prompt reply, while only releases wait | The same, up to four times what was in use |
//! | A prompt reply, while none wait | Falls to twice what was in use |
//! | A late reply | Falls to a third of what would have been prompt, once per round trip |
//! | A failure, or a pause without requests | Falls to [`MIN_LIMIT`] |
//!
//! Only *recent* round trips count, so that a server which has become slow or distant is soon used in
//! full again. A standing queue would look the same. But all clients see the same delay, and cut their
//! limits together and deeply, so the queue keeps draining.
//!
//! Growth takes round trips, which a caller would notice on a distant server. So callers may also send
//! a *burst*, which is enough to keep an idle server busy, unless a reply was late recently. Background
//! work may not, because a whole fleet starts it at the same moment. If distant callers do so too, the
//! server has to work off one burst from each.

use std::time::Duration;

use tokio::time::Instant;

const MIN_LIMIT: f64 = 2.0;
const MAX_LIMIT: f64 = 4096.0;

/// A reply is late if it exceeds the shortest recent round trip by this, plus half the distance.
const QUEUE_ALLOWANCE: Duration = Duration::from_millis(50);

/// A round trip is recent for one or two epochs. On a slow server, an epoch is four round trips.
const MIN_EPOCH: Duration = Duration::from_secs(1);

/// The *baseline* is the shortest round trip of these longer epochs, and so outlasts a standing queue.
const BASELINE_EPOCH: Duration = Duration::from_secs(30);

/// A burst is this many requests, plus what a fast server executes within a round trip.
const MIN_BURST: f64 = 32.0;
const FAST_REQUEST: Duration = Duration::from_micros(25);
const MAX_DISTANCE: Duration = Duration::from_millis(100);

/// There are no bursts for this long after a late reply or a failure.
const BURST_PAUSE: Duration = Duration::from_secs(2);

pub struct Limit {
    limit: f64,
    in_flight: u32,
    round_trips: Option<RoundTrips>,
    /// The two shortest round trips of requests that had none of ours ahead.
    shortest_ever: [Duration; 2],
    cut_at: Option<Instant>,
    /// Requests have been waiting ever since a late reply, so a burst would only repeat the overload.
    is_behind: bool,
    /// The latest reply, or request with no other in flight.
    active_at: Instant,
}

/// Requests that were sent together, and count until their reply.
#[derive(Clone, Copy)]
pub struct Sent {
    pub at: Instant,
    count: u32,
    /// Including these.
    in_flight: u32,
}

struct RoundTrips {
    latest: Duration,
    latest_at: Instant,
    recent: Shortest,
    baseline: Shortest,
}

/// The shortest round trip of two epochs.
#[derive(Clone, Copy)]
struct Shortest {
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
    pub fn new(now: Instant) -> Self {
        Self {
            limit: MIN_LIMIT,
            in_flight: 0,
            round_trips: None,
            shortest_ever: [Duration::MAX; 2],
            cut_at: None,
            is_behind: false,
            active_at: now,
        }
    }

    pub fn has_room(&self) -> bool {
        f64::from(self.in_flight + 1) <= self.limit
    }

    /// Returns whether a request that nobody waits for would delay no other. While the server is busy,
    /// that holds only for one request after a silence, which finds out whether it still is.
    pub fn has_spare_room(&self, now: Instant) -> bool {
        if let Some(trips) = &self.round_trips
            && trips.latest > trips.baseline.get() + allowance(trips.baseline.get())
        {
            return self.in_flight == 0 && now - trips.latest_at > self.late_after();
        }
        f64::from(self.in_flight + 1) <= self.burst().min(self.limit / 2.0)
    }

    pub fn has_room_in_burst(&self, now: Instant) -> bool {
        f64::from(self.in_flight) < self.burst()
            && !self.is_behind
            && self.cut_at.is_none_or(|at| now - at >= BURST_PAUSE)
            && now - self.active_at <= self.late_after()
    }

    pub fn latest_round_trip(&self) -> Duration {
        self.round_trips.as_ref().map_or(Duration::ZERO, |it| it.latest)
    }

    pub fn on_send(&mut self, count: u32, now: Instant) -> Sent {
        if self.in_flight == 0 {
            if now - self.active_at > self.late_after() {
                (self.limit, self.is_behind) = (MIN_LIMIT, false);
            }
            self.active_at = now;
        }
        self.in_flight += count;
        Sent {
            at: now,
            count,
            in_flight: self.in_flight,
        }
    }

    /// Ends requests that tell nothing about the server, because they completed without waiting.
    pub fn on_skipped(&mut self, sent: Sent) {
        self.in_flight -= sent.count;
    }

    pub fn on_failure(&mut self, sent: Sent, now: Instant) {
        self.in_flight -= sent.count;
        (self.limit, self.cut_at) = (MIN_LIMIT, Some(now));
    }

    pub fn on_reply(&mut self, sent: Sent, demand: Demand, now: Instant) {
        self.in_flight -= sent.count;
        self.active_at = now;
        let round_trip = now - sent.at;
        if sent.in_flight == sent.count {
            self.shortest_ever[1] = self.shortest_ever[1].min(round_trip);
            self.shortest_ever.sort();
        }
        let round_trips = self.round_trips.get_or_insert(RoundTrips::new(round_trip, now));
        round_trips.record(round_trip, now);
        let shortest = round_trips.recent.get();
        if self.cut_at.is_some_and(|at| sent.at < at) {
            return;
        }
        let (late_after, in_use) = (self.late_after(), f64::from(sent.in_flight));
        self.is_behind &= matches!(demand, Demand::Backlog);
        let limit = match demand {
            _ if round_trip > late_after => {
                (self.cut_at, self.is_behind) = (Some(now), true);
                in_use * late_after.div_duration_f64(round_trip) / 3.0
            }
            Demand::Backlog => {
                // It never stops growing, or the queue would settle just short of late.
                let headroom = (late_after - round_trip).div_duration_f64(late_after - shortest);
                self.limit.max(in_use) + f64::from(sent.count) * headroom.max(0.5)
            }
            Demand::Releases => (self.limit + f64::from(sent.count)).min(4.0 * in_use),
            Demand::Met => self.limit.min(2.0 * in_use),
        };
        self.limit = limit.clamp(MIN_LIMIT, MAX_LIMIT);
    }

    fn burst(&self) -> f64 {
        MIN_BURST + self.distance().div_duration_f64(FAST_REQUEST)
    }

    /// To a new client, a busy server looks distant. But only distance gives the same delay twice.
    fn distance(&self) -> Duration {
        match self.shortest_ever {
            [_, Duration::MAX] => Duration::ZERO,
            [first, second] => first.min(MAX_DISTANCE).saturating_sub(4 * (second - first)),
        }
    }

    fn late_after(&self) -> Duration {
        let Some(RoundTrips {
            recent, baseline, ..
        }) = &self.round_trips
        else {
            return QUEUE_ALLOWANCE;
        };
        // The allowance must not grow with a standing queue, or each queue would allow a longer one. But
        // a limit becomes large only if the delay is steady, which shows a new distance.
        let distance = recent.get().min(FAST_REQUEST.mul_f64(2.0 * self.limit));
        recent.get() + allowance(distance.max(baseline.get()))
    }
}

fn allowance(distance: Duration) -> Duration {
    QUEUE_ALLOWANCE + distance / 2
}

impl RoundTrips {
    fn new(first: Duration, now: Instant) -> Self {
        let shortest = Shortest {
            in_epoch: first,
            in_previous_epoch: first,
            epoch_start: now,
        };
        Self {
            latest: first,
            latest_at: now,
            recent: shortest,
            baseline: shortest,
        }
    }

    fn record(&mut self, round_trip: Duration, now: Instant) {
        (self.latest, self.latest_at) = (round_trip, now);
        self.recent.record(round_trip, MIN_EPOCH.max(4 * self.recent.get()), now);
        self.baseline.record(round_trip, BASELINE_EPOCH, now);
    }
}

impl Shortest {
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
mod tests {
    use std::collections::VecDeque;

    use super::*;

    const MILLI: Duration = Duration::from_millis(1);
    const SECOND: Duration = Duration::from_secs(1);
    const SERVICE_TIME: Duration = Duration::from_micros(100);

    /// Clients with endless backlogs, and a server that executes their requests in order.
    struct Fleet {
        clients: Vec<Limit>,
        in_flight: VecDeque<InFlight>,
        distance: Duration,
        now: Instant,
        busy_until: Instant,
    }

    struct InFlight {
        client: usize,
        sent: Sent,
        reply_at: Instant,
    }

    #[derive(Debug, Default)]
    struct Figures {
        utilization: f64,
        longest_queue: Duration,
    }

    impl Fleet {
        fn new(size: usize, distance: Duration) -> Self {
            let now = Instant::now();
            let mut fleet = Self {
                clients: Vec::new(),
                in_flight: VecDeque::new(),
                distance,
                now,
                busy_until: now,
            };
            (0..size).for_each(|_| fleet.join());
            fleet
        }

        fn join(&mut self) {
            self.clients.push(Limit::new(self.now));
            self.fill(self.clients.len() - 1);
        }

        fn fill(&mut self, client: usize) {
            while self.clients[client].has_room() {
                self.busy_until = self.busy_until.max(self.now) + SERVICE_TIME;
                self.in_flight.push_back(InFlight {
                    client,
                    sent: self.clients[client].on_send(1, self.now),
                    reply_at: self.busy_until + self.distance,
                });
            }
        }

        fn run(&mut self, length: Duration) -> Figures {
            let (end, mut figures) = (self.now + length, Figures::default());
            while self.now < end {
                let InFlight {
                    client,
                    sent,
                    reply_at,
                } = self.in_flight.pop_front().unwrap();
                self.now = reply_at;
                self.clients[client].on_reply(sent, Demand::Backlog, self.now);
                self.fill(client);
                figures.utilization += SERVICE_TIME.div_duration_f64(length);
                figures.longest_queue = figures.longest_queue.max(self.busy_until - self.now);
            }
            figures
        }
    }

    #[track_caller]
    fn assert_busy_with_a_short_queue(figures: Figures) {
        println!("{figures:?}");
        assert!(
            figures.utilization > 0.85 && figures.longest_queue < 500 * MILLI,
            "{figures:?}"
        );
    }

    #[test]
    fn any_fleet_keeps_the_server_busy_and_its_queue_short() {
        for size in [1, 10, 50, 500] {
            for distance in [MILLI, 100 * MILLI] {
                assert_busy_with_a_short_queue(Fleet::new(size, distance).run(60 * SECOND));
            }
        }
    }

    #[test]
    fn clients_that_join_a_busy_server_do_not_lengthen_its_queue() {
        let mut fleet = Fleet::new(1, MILLI);
        for _ in 0..500 {
            fleet.join();
            fleet.run(100 * MILLI);
        }
        assert_busy_with_a_short_queue(fleet.run(60 * SECOND));
    }

    /// As on a SQL server whose transactions wait for each other's locks.
    #[test]
    fn uneven_delay_is_not_taken_for_distance() {
        let (mut limit, mut now) = after_replies([1, 1]);
        for millis in [400, 600].repeat(20) {
            let sent = limit.on_send(limit.limit as u32, now);
            now += millis * MILLI;
            limit.on_reply(sent, Demand::Backlog, now);
            assert!(limit.limit <= 2.0 * MIN_LIMIT && !limit.has_room_in_burst(now));
        }
    }

    #[test]
    fn server_that_becomes_distant_is_used_in_full_again() {
        let mut fleet = Fleet::new(1, MILLI);
        fleet.run(SECOND);
        fleet.distance = 200 * MILLI;
        fleet.run(6 * SECOND);
        assert_busy_with_a_short_queue(fleet.run(10 * SECOND));
    }

    #[test]
    fn limit_does_not_outlast_a_pause() {
        let mut fleet = Fleet::new(1, 100 * MILLI);
        fleet.run(5 * SECOND);
        let limit = &mut fleet.clients[0];
        fleet.in_flight.iter().for_each(|it| limit.on_skipped(it.sent));
        limit.on_send(2, fleet.now + SECOND);
        assert!(!limit.has_room());
    }

    fn after_replies(round_trips: [u32; 2]) -> (Limit, Instant) {
        let mut now = Instant::now();
        let mut limit = Limit::new(now);
        for millis in round_trips {
            let sent = limit.on_send(1, now);
            now += millis * MILLI;
            limit.on_reply(sent, Demand::Met, now);
        }
        (limit, now)
    }

    #[test]
    fn busy_server_is_not_taken_for_a_distant_one() {
        for round_trips in [[30, 60], [2100, 2000]] {
            let (mut limit, now) = after_replies(round_trips);
            limit.on_send(32, now);
            assert!(!limit.has_room_in_burst(now));
        }
    }

    #[test]
    fn busy_server_has_no_spare_room() {
        let (mut limit, mut now) = after_replies([1, 1]);
        assert!(limit.has_spare_room(now));
        for _ in 0..100 {
            let sent = limit.on_send(1, now);
            now += 100 * MILLI;
            limit.on_reply(sent, Demand::Backlog, now);
            assert!(!limit.has_spare_room(now));
        }
        assert!(limit.has_spare_room(now + SECOND));
        limit.on_send(1, now + SECOND);
        assert!(!limit.has_spare_room(now + SECOND));
    }

    #[test]
    fn server_that_becomes_distant_has_spare_room_again() {
        let (mut limit, mut now) = after_replies([1, 1]);
        for _ in 0..3 {
            let sent = limit.on_send(1, now + BASELINE_EPOCH);
            now = sent.at + 100 * MILLI;
            limit.on_reply(sent, Demand::Releases, now);
        }
        assert!(limit.has_spare_room(now));
    }

    #[test]
    fn no_burst_follows_a_late_reply_until_the_backlog_is_gone() {
        let (mut limit, mut now) = after_replies([1, 900]);
        for demand in [[Demand::Backlog; 20].as_slice(), &[Demand::Met]].concat() {
            assert!(!limit.has_room_in_burst(now));
            let sent = limit.on_send(2, now);
            now += 900 * MILLI;
            limit.on_reply(sent, demand, now);
        }
        assert!(limit.has_room_in_burst(now));
    }

    #[test]
    fn burst_needs_a_server_that_replies_promptly() {
        let (mut limit, now) = after_replies([103, 100]);
        let page = limit.on_send(1000, now);
        assert!(!limit.has_room() && limit.has_room_in_burst(now));
        assert!(!limit.has_room_in_burst(now + SECOND), "no reply yet");
        limit.on_reply(page, Demand::Met, now + SECOND);
        assert!(!limit.has_room_in_burst(now + SECOND), "a late reply");
    }
}
