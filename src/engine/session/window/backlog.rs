//! The order in which waiting requests are sent. A queue without I/O.
//!
//! It is first in, first out until a caller gives up. Under overload, that order would serve only the
//! callers that are about to time out, and none of them would stay to cache its value. So the queue
//! uses a form of adaptive LIFO. It takes the longest wait that was given up as the callers' timeout,
//! and then prefers:
//!
//! 1. The oldest request that has waited for twice as long, since its caller has a longer timeout.
//! 2. The oldest one that can still get its reply within half of that time.
//! 3. The newest one.
//!
//! Requests that arrive together are sent together, because a batch needs all of its keys.

use std::collections::BTreeMap;
use std::mem;
use std::time::Duration;

use tokio::time::Instant;

/// Requests within this time of a group's first one join that group.
const GROUP_TIME: Duration = Duration::from_millis(10);

/// No request is passed over for longer, which is half of a lookup's shortest deadline.
const MAX_PASSED_OVER: Duration = Duration::from_secs(60);

pub struct Backlog<T> {
    requests: BTreeMap<Place, T>,
    last_number: u64,
    /// The group that is being sent.
    current: Option<Instant>,
    /// The longest wait that was given up since the queue was last empty.
    caller_timeout: Duration,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Place {
    /// When the first request of the group arrived.
    group: Instant,
    number: u64,
}

impl Place {
    pub fn age(self, now: Instant) -> Duration {
        now - self.group
    }
}

impl<T> Default for Backlog<T> {
    fn default() -> Self {
        Self {
            requests: BTreeMap::new(),
            last_number: 0,
            current: None,
            caller_timeout: Duration::ZERO,
        }
    }
}

impl<T> Backlog<T> {
    pub fn len(&self) -> usize {
        self.requests.len()
    }

    pub fn is_empty(&self) -> bool {
        self.requests.is_empty()
    }

    pub fn push(&mut self, request: T, now: Instant) -> Place {
        if self.is_empty() {
            self.caller_timeout = Duration::ZERO;
        }
        self.last_number += 1;
        let place = Place {
            group: self.newest_group().filter(|group| now - *group < GROUP_TIME).unwrap_or(now),
            number: self.last_number,
        };
        self.requests.insert(place, request);
        place
    }

    /// Records that a caller has left before its reply. Returns its request, unless that was sent.
    pub fn give_up(&mut self, place: Place, now: Instant) -> Option<T> {
        self.caller_timeout = self.caller_timeout.max(place.age(now));
        self.requests.remove(&place)
    }

    pub fn pop(&mut self, round_trip: Duration, now: Instant) -> Option<T> {
        let in_current = |group| self.first_since(group).filter(|place| place.group == group);
        let place = self.current.and_then(in_current).or_else(|| self.choose(round_trip, now))?;
        self.current = Some(place.group);
        self.requests.remove(&place)
    }

    pub fn take_all(&mut self) -> impl Iterator<Item = T> + use<T> {
        mem::take(&mut self.requests).into_values()
    }

    fn choose(&self, round_trip: Duration, now: Instant) -> Option<Place> {
        let oldest = *self.requests.keys().next()?;
        if now - oldest.group >= MAX_PASSED_OVER.min(2 * self.caller_timeout) {
            return Some(oldest);
        }
        tracing::trace!("passing over the lookups that are about to give up");
        let in_time = now + round_trip - self.caller_timeout / 2;
        self.first_since(in_time.min(self.newest_group()?))
    }

    fn first_since(&self, group: Instant) -> Option<Place> {
        self.requests
            .range(Place { group, number: 0 }..)
            .next()
            .map(|(place, _)| *place)
    }

    fn newest_group(&self) -> Option<Instant> {
        self.requests.keys().next_back().map(|place| place.group)
    }
}

#[cfg(test)]
mod tests {
    use std::iter;

    use super::*;

    const MILLI: Duration = Duration::from_millis(1);

    /// Returns the order for requests of these ages, after the caller of `gives_up` has left.
    fn order(ages: &[u32], gives_up: Option<u32>) -> Vec<u32> {
        let (mut backlog, now) = (Backlog::default(), Instant::now() + 2 * MAX_PASSED_OVER);
        let places: BTreeMap<_, _> =
            ages.iter().map(|&age| (age, backlog.push(age, now - age * MILLI))).collect();
        assert_eq!(
            gives_up.and_then(|age| backlog.give_up(places[&age], now)),
            gives_up
        );
        iter::from_fn(|| backlog.pop(20 * MILLI, now)).collect()
    }

    #[test]
    fn oldest_goes_first_while_no_caller_gives_up() {
        assert_eq!(order(&[9000, 400, 0], None), [9000, 400, 0]);
    }

    #[test]
    fn callers_that_are_about_to_give_up_go_last() {
        assert_eq!(
            order(&[1100, 500, 480, 300, 200, 0], Some(500)),
            [1100, 200, 0, 300, 480]
        );
    }

    #[test]
    fn no_request_is_passed_over_until_its_deadline() {
        assert_eq!(order(&[100_000, 60_000, 0], Some(100_000)), [60_000, 0]);
    }

    #[test]
    fn newer_request_does_not_interrupt_a_batch() {
        let (mut backlog, start) = (Backlog::default(), Instant::now());
        let impatient = backlog.push("impatient", start);
        for key in ["a", "b"] {
            backlog.push(key, start + 400 * MILLI);
        }
        backlog.give_up(impatient, start + 500 * MILLI);
        assert_eq!(backlog.pop(MILLI, start + 500 * MILLI), Some("a"));
        backlog.push("newer", start + 700 * MILLI);
        assert_eq!(backlog.pop(MILLI, start + 700 * MILLI), Some("b"));
    }
}
