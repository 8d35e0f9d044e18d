//! The timeouts and retry delays of every network backend.
//!
//! They follow the client's lease. Renewal starts after a third of the lease, so the remaining two
//! thirds must cover an unanswered request, an unreachable host, and a retry on the next host.
//! Within that budget the timeouts are as long as possible: abandoning a slow server only adds a
//! handshake to its load.

use std::time::Duration;

/// The first delay of a [`Backoff`].
const INITIAL_RETRY_DELAY: Duration = Duration::from_millis(50);

#[derive(Clone, Copy, Debug)]
pub struct ConnectionPolicy {
    /// How long a connection with pending requests may go without any reply before it is replaced.
    pub response_timeout: Duration,
    /// The time allowed for connecting to one host, before the next one is tried.
    #[allow(dead_code, reason = "a build with only Redis does not read it")]
    pub connect_timeout: Duration,
    max_retry_delay: Duration,
}

impl ConnectionPolicy {
    pub fn for_lease(lease: Duration) -> Self {
        let seconds = Duration::from_secs;
        Self {
            response_timeout: (lease / 6).clamp(seconds(1), seconds(10)),
            connect_timeout: (lease / 6).clamp(seconds(2), seconds(5)),
            max_retry_delay: (lease / 10).min(Duration::from_millis(500)),
        }
    }

    pub fn backoff(&self) -> Backoff {
        Backoff {
            ceiling: INITIAL_RETRY_DELAY,
            cap: self.max_retry_delay,
        }
    }
}

/// Capped exponential backoff. Jitter keeps clients from reconnecting all at once.
#[derive(Clone, Debug)]
pub struct Backoff {
    ceiling: Duration,
    cap: Duration,
}

impl Backoff {
    /// Returns the delay before the next attempt.
    pub fn next_delay(&mut self) -> Duration {
        let ceiling = self.ceiling.min(self.cap);
        self.ceiling = ceiling * 2;
        ceiling.mul_f64(0.5 + fastrand::f64() / 2.0)
    }

    /// Starts over, after a connection has worked.
    pub fn reset(&mut self) {
        self.ceiling = INITIAL_RETRY_DELAY;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failover_fits_into_the_rest_of_the_lease() {
        for lease in [6, 30, 600, 86_400].map(Duration::from_secs) {
            let policy = ConnectionPolicy::for_lease(lease);
            let failover =
                policy.response_timeout + policy.max_retry_delay + policy.connect_timeout;
            assert!(failover < lease * 2 / 3, "{lease:?}: {policy:?}");
        }
    }

    #[test]
    fn backoff_grows_to_its_cap_and_resets() {
        fastrand::seed(1);
        let policy = ConnectionPolicy::for_lease(Duration::from_secs(30));
        let cap = policy.max_retry_delay;
        let mut backoff = policy.backoff();
        let delays: Vec<_> = (0..100).map(|_| backoff.next_delay()).collect();
        assert!(delays[0] <= INITIAL_RETRY_DELAY);
        assert!(
            delays[5..]
                .iter()
                .all(|delay| (cap / 2..=cap).contains(delay))
        );
        assert_ne!(delays[98], delays[99]);
        backoff.reset();
        assert!(backoff.next_delay() <= INITIAL_RETRY_DELAY);
    }
}
