//! The cache window on a server with uneven delay. The bounds are in virtual time.

use std::time::Duration;

use fastrand::Rng;
use futures_util::future::try_join_all;
use simulation::seeds;
use tokio::time::{Instant, sleep, sleep_until, timeout};

use crate::engine::{MAX_WINDOW, MIN_WINDOW};
use crate::fleet::{Fleet, NEAR, Speed, arrival_gap};
use crate::uneven::{Delay, SMALL_QUOTA};
use crate::{MILLI, SECOND};

const PAGE_SIZE: usize = 20;
const PAGES_PER_SECOND: u32 = 3;

/// About a minute, which outlasts the first estimate of the jitter.
const PAGES: usize = 180;

const LONG_PAUSES: Delay = Delay::Pauses(Duration::from_millis(400));

/// One client that serves pages of new keys, which is far less than the server can carry.
#[derive(Clone, Copy, Debug)]
struct Service {
    delay: Delay,
    speed: Speed,
    min_cache_window: u32,
    caller_timeout: Duration,
    /// One in this many callers leaves at once.
    hang_ups: Option<usize>,
}

impl Service {
    fn on(delay: Delay) -> Self {
        Self {
            delay,
            speed: Speed::REDIS,
            min_cache_window: MIN_WINDOW,
            caller_timeout: Duration::MAX,
            hang_ups: None,
        }
    }

    /// Returns the waits of the callers that do not hang up, in order of arrival.
    #[tokio::main(flavor = "current_thread", start_paused = true)]
    async fn run(self, seed: u64) -> Vec<Duration> {
        fastrand::seed(seed);
        let (mut fleet, mut random) = (Fleet::new(NEAR), Rng::with_seed(seed));
        fleet.min_cache_window = self.min_cache_window;
        fleet.server.set_speed(self.speed);
        fleet.server.set_delay(self.delay);
        let (client, mut waits) = (fleet.client(), Vec::new());
        for number in 1..=PAGES {
            let page = client.page(number * PAGE_SIZE..(number + 1) * PAGE_SIZE);
            if self.hang_ups.is_some_and(|period| number % period == 0) {
                tokio::spawn(timeout(20 * MILLI, page));
            } else {
                waits.push(tokio::spawn(async move {
                    let began = Instant::now();
                    if let Ok(outcome) = timeout(self.caller_timeout, page).await {
                        outcome.unwrap();
                    }
                    began.elapsed()
                }));
            }
            sleep(arrival_gap(&mut random, SECOND / PAGES_PER_SECOND)).await;
        }
        let waits = try_join_all(waits).await.unwrap();
        fleet.close().await;
        waits
    }

    fn assert_keeps_up(self, samples: usize) {
        let unthrottled = Self {
            min_cache_window: MAX_WINDOW,
            ..self
        };
        for seed in seeds(samples as u64).take(samples) {
            let (waits, ideal) = (self.run(seed), median(unthrottled.run(seed)));
            let slowest = *waits[PAGES / 3..].iter().max().unwrap();
            let median = median(waits);
            println!(
                "LOCKWRIGHT_SEED={seed} {:?}: {median:?} against {ideal:?}, {slowest:?}",
                self.delay
            );
            assert!(median <= 3 * ideal, "the median page is slow");
            assert!(slowest < 2 * SECOND, "a backlog has lasted or returned");
        }
    }
}

fn median(mut waits: Vec<Duration>) -> Duration {
    waits.sort();
    waits[waits.len() / 2]
}

#[test]
fn pages_keep_up_with_uneven_delay() {
    let page_exceeds_the_quota = Service {
        speed: Speed::with_unbatched(10 * MILLI),
        ..Service::on(SMALL_QUOTA)
    };
    page_exceeds_the_quota.assert_keeps_up(1);
    Service::on(Delay::Pauses(200 * MILLI)).assert_keeps_up(3);
    Service::on(LONG_PAUSES).assert_keeps_up(6);
}

#[test]
fn callers_that_hang_up_do_not_throttle_the_others() {
    let service = Service {
        hang_ups: Some(20),
        ..Service::on(LONG_PAUSES)
    };
    service.assert_keeps_up(4);
}

#[test]
fn callers_keep_up_if_their_timeout_allows_for_two_pauses() {
    let service = Service {
        caller_timeout: SECOND,
        ..Service::on(LONG_PAUSES)
    };
    for seed in 0..4 {
        let timeouts = service.run(seed)[PAGES / 3..].iter().filter(|it| **it >= SECOND).count();
        assert_eq!(timeouts, 0, "seed {seed}");
    }
}

#[test]
fn high_minimum_serves_callers_with_short_timeouts() {
    let service = Service {
        min_cache_window: 256,
        caller_timeout: 500 * MILLI,
        ..Service::on(LONG_PAUSES)
    };
    // The first pages also wait for the cache's volume lease.
    assert!(service.run(0)[10..].iter().all(|wait| *wait < service.caller_timeout));
}

/// Ten cold caches get three times the misses that a server under a CPU quota can serve. Returns their
/// rate of loads once they have had time to measure jitter, as a share of the server's unbatched capacity.
#[tokio::main(flavor = "current_thread", start_paused = true)]
async fn useful_share_of_a_refill(miss: Duration, caller_timeout: Duration) -> f64 {
    const PHASE: Duration = Duration::from_secs(6);
    fastrand::seed(0);
    let (fleet, mut random) = (Fleet::new(NEAR), Rng::with_seed(0));
    let clients = fleet.warm_clients(10, 1).await;
    fleet.server.set_speed(Speed::with_unbatched(miss));
    fleet.server.set_delay(SMALL_QUOTA);
    let mut loads_in_phase = async || {
        let (mut due, earlier_loads) = (Instant::now(), fleet.rows.loads());
        let end = due + PHASE;
        while due < end {
            due += arrival_gap(&mut random, miss / 3);
            sleep_until(due).await;
            let lookup = random.choice(&clients).unwrap().get(random.usize(..5000));
            tokio::spawn(timeout(caller_timeout, lookup));
        }
        fleet.rows.loads() - earlier_loads
    };
    loads_in_phase().await;
    let loads = loads_in_phase().await;
    fleet.close().await;
    (loads as u32 * miss).div_duration_f64(PHASE)
}

/// A quota is jitter too. If clients allow for too much of it, replies arrive after their callers have left.
#[test]
fn caches_refill_under_a_cpu_quota() {
    for (miss, caller_timeout) in [(5, 500), (2, 500), (2, 200)] {
        let share = useful_share_of_a_refill(miss * MILLI, caller_timeout * MILLI);
        println!("misses of {miss} ms, timeouts of {caller_timeout} ms: {share:.2}");
        assert!(share > 0.9);
    }
}
