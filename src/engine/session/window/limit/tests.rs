use std::collections::VecDeque;

use super::*;

const MILLI: Duration = Duration::from_millis(1);
const SECOND: Duration = Duration::from_secs(1);
const SERVICE_TIME: Duration = Duration::from_micros(100);

/// Clients with endless backlogs, and a server that executes their requests in order.
struct Fleet {
    clients: Vec<Limit>,
    in_flight: VecDeque<InFlight>,
    base_round_trip: Duration,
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
    fn new(size: usize, base_round_trip: Duration) -> Self {
        let now = Instant::now();
        let mut fleet = Self {
            clients: Vec::new(),
            in_flight: VecDeque::new(),
            base_round_trip,
            now,
            busy_until: now,
        };
        (0..size).for_each(|_| fleet.join());
        fleet
    }

    fn join(&mut self) {
        self.clients.push(Limit::new(MIN_WINDOW, self.now));
        self.fill(self.clients.len() - 1);
    }

    fn fill(&mut self, client: usize) {
        while self.clients[client].has_room() {
            self.busy_until = self.busy_until.max(self.now) + SERVICE_TIME;
            self.in_flight.push_back(InFlight {
                client,
                sent: self.clients[client].on_send(1, self.now),
                reply_at: self.busy_until + self.base_round_trip,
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
        for base_round_trip in [MILLI, 100 * MILLI] {
            assert_busy_with_a_short_queue(Fleet::new(size, base_round_trip).run(60 * SECOND));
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
fn uneven_delay_is_not_taken_for_propagation_delay() {
    let (mut limit, mut now) = after_replies([1, 1]);
    for millis in [400, 600].repeat(20) {
        let sent = limit.on_send(limit.limit as u32, now);
        now += millis * MILLI;
        limit.on_reply(sent, Demand::Backlog, now);
        assert!(limit.limit <= 2.0 * limit.minimum && !limit.has_room_in_burst(now));
    }
}

#[test]
fn server_that_becomes_distant_is_used_in_full_again() {
    let mut fleet = Fleet::new(1, MILLI);
    fleet.run(SECOND);
    fleet.base_round_trip = 200 * MILLI;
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
    let mut limit = Limit::new(MIN_WINDOW, now);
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
        let sent = limit.on_send(1, now + LONG_TERM_EPOCH);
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
    let batch = limit.on_send(1000, now);
    assert!(!limit.has_room() && limit.has_room_in_burst(now));
    assert!(!limit.has_room_in_burst(now + SECOND), "no reply yet");
    limit.on_reply(batch, Demand::Met, now + SECOND);
    assert!(!limit.has_room_in_burst(now + SECOND), "a late reply");
}

/// Sends one request after another, with these round trips.
fn exchange(limit: &mut Limit, now: &mut Instant, round_trips: &[u32]) {
    for &millis in round_trips {
        let sent = limit.on_send(1, *now);
        *now += millis * MILLI;
        limit.on_reply(sent, Demand::Met, *now);
    }
}

fn jitter_after(round_trips: &[u32]) -> Duration {
    let (mut limit, mut now) = after_replies([1, 1]);
    exchange(&mut limit, &mut now, round_trips);
    limit.jitter.get()
}

#[test]
fn repeated_spikes_are_jitter() {
    assert_eq!(jitter_after(&[100, 1, 200, 1, 100]), 300 * MILLI);
    assert_eq!(jitter_after(&[100, 1, 900, 1, 100]), SECOND);
    assert_eq!(
        jitter_after(&[1, 1500].repeat(10)),
        Duration::ZERO,
        "stalls"
    );
}

#[test]
fn queue_of_a_fleet_is_not_jitter() {
    let growing = [1, 2, 5, 12, 30, 70, 160].repeat(10);
    assert_eq!(jitter_after(&growing), Duration::ZERO);
    let onset = [60, 200, 700, 300, 10, 400];
    assert_eq!(jitter_after(&onset), Duration::ZERO);
    let bursts = [[1; 3000].as_slice(), &[400]].concat().repeat(4);
    assert_eq!(jitter_after(&bursts), Duration::ZERO);
}

#[test]
fn jitter_lasts_as_long_as_it_recurs() {
    let pauses = [1, 200].repeat(500);
    assert_eq!(jitter_after(&pauses), 300 * MILLI);
    assert_eq!(
        jitter_after(&[pauses, vec![10; 3100]].concat()),
        Duration::ZERO
    );
}

#[test]
fn limit_stays_at_or_above_its_minimum() {
    let mut now = Instant::now();
    let mut limit = Limit::new(64, now);
    assert_eq!(limit.get(), 64);
    exchange(&mut limit, &mut now, &[1, 900]);
    assert_eq!(limit.get(), 64, "after a late reply");
    let sent = limit.on_send(1, now + 60 * SECOND);
    assert_eq!(limit.get(), 64, "after a pause");
    limit.on_failure(sent, sent.at);
    assert_eq!(limit.get(), 64, "after a failure");
}
