//! Whether slow replies are making the callers of a window time out, and after how long.
//!
//! Callers also leave for reasons that a shorter queue on the server would not remove:
//!
//! * A browser that disconnects ends the odd wait, which says nothing about the other callers.
//! * A timeout can pass in the client's backlog, although a round trip would fit into it several times.
//!   Such callers need a larger window.

use std::time::Duration;

/// Giving up is typical if it has ended more than one request in this many.
const TYPICAL: u64 = 4;

/// A reply is too slow if a round trip takes at least this share of the wait that its caller gave up.
const TOO_SLOW: f64 = 0.5;

/// This many slow replies prove nothing, since one batch can have them all.
const TOLERATED: u64 = 32;

/// Covers the requests since the window was last idle.
#[derive(Default)]
pub struct CallerTimeouts {
    requests: u64,
    given_up: u64,
    slow_replies: u64,
    longest_wait: Duration,
}

impl CallerTimeouts {
    pub fn on_request(&mut self) {
        self.requests += 1;
    }

    /// `round_trip` is the latest one, if the caller's request has been sent.
    pub fn on_give_up(&mut self, wait: Duration, round_trip: Option<Duration>) {
        self.given_up += 1;
        self.slow_replies += u64::from(round_trip >= Some(wait.mul_f64(TOO_SLOW)));
        self.longest_wait = self.longest_wait.max(wait);
    }

    /// Returns the longest wait that was given up, if replies are too slow for typical callers.
    pub fn exceeded_timeout(&self) -> Option<Duration> {
        let is_typical = TYPICAL * self.given_up > self.requests;
        (is_typical && self.slow_replies > TOLERATED).then_some(self.longest_wait)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    /// Returns the verdict after `given_up` of 200 requests were given up after a second.
    fn exceeded_timeout(given_up: u32, round_trip: Option<Duration>) -> Option<Duration> {
        let mut timeouts = CallerTimeouts::default();
        (0..200).for_each(|_| timeouts.on_request());
        (0..given_up).for_each(|_| timeouts.on_give_up(SECOND, round_trip));
        timeouts.exceeded_timeout()
    }

    #[test]
    fn slow_replies_count_only_if_many_callers_give_up() {
        assert_eq!(exceeded_timeout(100, Some(SECOND)), Some(SECOND));
        assert_eq!(exceeded_timeout(40, Some(SECOND)), None);
    }

    #[test]
    fn timeouts_in_the_backlog_do_not_count() {
        assert_eq!(exceeded_timeout(200, None), None);
        assert_eq!(exceeded_timeout(200, Some(SECOND / 3)), None);
    }
}
