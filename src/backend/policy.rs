//! The timeouts and retry delays of every network backend.
//!
//! They follow the shortest lease in use. Renewal starts after a third of the lease, so the
//! remaining two thirds must cover an unanswered request, an unreachable host, and a retry on the
//! next host. Within that budget the timeouts are as long as possible: abandoning a slow server
//! only adds a handshake to its load.
//!
//! A lock's own lease must not make a slow link unusable. It never shortens the limits of a
//! handshake, and it shortens the response timeout only as far as the round-trip time allows. The
//! short leases of a cache do not count at all: losing one costs less than leaving a slow server.
//! After a disconnect from a SQL server, no lock's lease counts for two response timeouts.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::FutureExt;
use tokio::time::{Instant, sleep};

use crate::protocol::{BackendError, Operation, Request, Result};
use crate::sync::MutexExt;

/// The first delay of a [`Backoff`].
const INITIAL_RETRY_DELAY: Duration = Duration::from_millis(50);

/// From this lease on, every limit is at its maximum.
const LONG_LEASE: Duration = Duration::from_secs(60);

/// Leases are rounded up to a multiple of this, which bounds the number that are tracked.
const LEASE_STEP_MILLIS: u64 = 100;

/// A lock's own lease leaves at least this many round trips for a reply.
const MIN_ROUND_TRIPS: u32 = 3;

/// One client's limits. Clones share their observations.
#[derive(Clone, Debug)]
pub struct ConnectionPolicy {
    client_lease: Duration,
    observed: Arc<Mutex<Observations>>,
}

#[derive(Debug, Default)]
struct Observations {
    /// Each lease that is shorter than the client's, and until when a ticket may depend on it.
    shorter_leases: BTreeMap<Duration, Instant>,
    /// The latest one.
    round_trip: Duration,
    /// Until when the client's own response timeout applies, whatever the leases in use.
    relaxed_until: Option<Instant>,
}

impl ConnectionPolicy {
    pub fn for_lease(lease: Duration) -> Self {
        Self {
            client_lease: lease.min(LONG_LEASE),
            observed: Arc::default(),
        }
    }

    /// Records a request's lease as in use. A holder or waiter that sends nothing for a whole lease
    /// has expired, so the limits recover after that time.
    ///
    /// Call this after the reply to an acquire: until then no ticket depends on the lease, and the
    /// round-trip time may be out of date.
    #[allow(dead_code, reason = "etcd and ZooKeeper have no lease per lock")]
    pub fn observe(&self, operation: Operation, request: &Request) {
        use Operation::{Acquire, Assign, Reenter, Renew, Transfer, TryAcquire};
        if request.lease < self.client_lease
            && !request.is_for_cache()
            && matches!(
                operation,
                Acquire | TryAcquire | Reenter | Renew | Assign | Transfer
            )
        {
            let millis = (request.lease.as_millis() as u64).next_multiple_of(LEASE_STEP_MILLIS);
            let lease = Duration::from_millis(millis);
            // A short lease must still count when its request times out and the client reconnects.
            let until = Instant::now() + lease.max(Duration::from_secs(3));
            let mut observed = self.observed.lock_unpoisoned();
            observed.shorter_leases.insert(lease, until);
        }
    }

    /// Records how long the server took to reply.
    #[allow(dead_code, reason = "etcd and ZooKeeper have no lease per lock")]
    pub fn observe_round_trip(&self, round_trip: Duration) {
        self.observed.lock_unpoisoned().round_trip = round_trip;
    }

    /// Suspends shortened timeouts for a while. The connection may have been abandoned in the middle
    /// of a slow request, whose retry would otherwise time out in the same way.
    fn observe_disconnect(&self) {
        let until = Instant::now() + 2 * self.max_response_timeout();
        self.observed.lock_unpoisoned().relaxed_until = Some(until);
    }

    fn shortest_lease(&self) -> Duration {
        let mut observed = self.observed.lock_unpoisoned();
        while let Some(shortest) = observed.shorter_leases.first_entry() {
            if *shortest.get() > Instant::now() {
                return self.client_lease.min(*shortest.key());
            }
            shortest.remove();
        }
        self.client_lease
    }

    /// How long a connection with pending requests may go without any reply before it is replaced.
    pub fn response_timeout(&self) -> Duration {
        let floor = {
            let observed = self.observed.lock_unpoisoned();
            if observed.relaxed_until > Some(Instant::now()) {
                return self.max_response_timeout();
            }
            observed.round_trip * MIN_ROUND_TRIPS
        };
        response_timeout_for(self.shortest_lease())
            .max(floor)
            .min(self.max_response_timeout())
    }

    /// The response timeout of the client's own lease, which also applies during a handshake.
    pub fn max_response_timeout(&self) -> Duration {
        response_timeout_for(self.client_lease)
    }

    /// The time allowed for connecting to one host, before the next one is tried.
    #[allow(dead_code, reason = "a build with only Redis does not call it")]
    pub fn connect_timeout(&self) -> Duration {
        (self.client_lease / 6).clamp(Duration::from_secs(2), Duration::from_secs(5))
    }

    fn max_retry_delay(&self) -> Duration {
        (self.shortest_lease() / 10).min(Duration::from_millis(500))
    }

    pub fn backoff(&self) -> Backoff {
        Backoff {
            ceiling: INITIAL_RETRY_DELAY,
            policy: self.clone(),
        }
    }
}

fn response_timeout_for(lease: Duration) -> Duration {
    (lease / 6).clamp(Duration::from_secs(1), Duration::from_secs(10))
}

/// Capped exponential backoff. Jitter keeps clients from reconnecting all at once.
#[derive(Clone, Debug)]
pub struct Backoff {
    ceiling: Duration,
    policy: ConnectionPolicy,
}

#[allow(dead_code, reason = "each backend uses a subset")]
impl Backoff {
    /// Waits before the next attempt.
    pub async fn wait(&mut self) {
        sleep(self.next_delay()).await;
    }

    /// Repeats `attempt` until it succeeds.
    pub async fn retry<T, E, F>(&mut self, mut attempt: impl FnMut() -> F) -> T
    where
        F: Future<Output = Result<T, E>>,
    {
        loop {
            if let Ok(output) = attempt().await {
                return output;
            }
            self.wait().await;
        }
    }

    /// Repeats `attempt` until it succeeds or is refused.
    pub async fn retry_transient<T, F>(&mut self, mut attempt: impl FnMut() -> F) -> Result<T>
    where
        F: Future<Output = Result<T>>,
    {
        let settle = |result| match result {
            Err(error @ BackendError::Transient(_)) => Err(error),
            outcome => Ok(outcome),
        };
        self.retry(|| attempt().map(settle)).await
    }

    /// Records the end of a session on a SQL server, which has `lasted` this long.
    pub fn record_session(&mut self, lasted: Duration) {
        // A session whose first request timed out does not show that the server has recovered.
        if lasted > self.policy.response_timeout() {
            self.reset();
        }
        self.policy.observe_disconnect();
    }

    fn next_delay(&mut self) -> Duration {
        let ceiling = self.ceiling.min(self.policy.max_retry_delay());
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
                policy.response_timeout() + policy.max_retry_delay() + policy.connect_timeout();
            assert!(failover < lease * 2 / 3, "{lease:?}: {policy:?}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn timeouts_follow_a_short_lease_while_it_is_in_use() {
        let seconds = Duration::from_secs;
        let policy = ConnectionPolicy::for_lease(seconds(30));
        let observe = |operation, lease| {
            let request = Request {
                lease: seconds(lease),
                ..Request::for_ticket("a", "b:1")
            };
            policy.clone().observe(operation, &request);
        };
        observe(Operation::Keep, 1);
        observe(Operation::Acquire, 600);
        assert_eq!(policy.response_timeout(), seconds(5));
        observe(Operation::Acquire, 6);
        observe(Operation::Acquire, 18);
        for (is_renewed, timeout) in [(true, 1), (false, 1), (false, 3), (false, 5)] {
            tokio::time::advance(seconds(5)).await;
            assert_eq!(policy.response_timeout(), seconds(timeout));
            if is_renewed {
                observe(Operation::Renew, 6);
            }
        }
    }

    #[tokio::test(start_paused = true)]
    async fn leases_of_a_cache_change_no_timeout() {
        let policy = ConnectionPolicy::for_lease(Duration::from_secs(30));
        for (lock, ticket) in [
            ("lockwright:volume:b:1", "b:1"),
            ("lockwright:cache:0:c", "b:2"),
            ("c:a", "b:3.c"),
        ] {
            let request = Request {
                lease: Duration::from_secs(6),
                ..Request::for_ticket(lock, ticket)
            };
            policy.observe(Operation::Acquire, &request);
        }
        assert_eq!(policy.response_timeout(), Duration::from_secs(5));
    }

    #[tokio::test(start_paused = true)]
    async fn a_short_lease_leaves_time_for_a_slow_link() {
        let seconds = Duration::from_secs;
        let policy = ConnectionPolicy::for_lease(seconds(30));
        let request = Request {
            lease: seconds(2),
            ..Request::for_ticket("a", "b:1")
        };
        policy.observe(Operation::Acquire, &request);
        assert_eq!(policy.connect_timeout(), seconds(5));
        for (round_trip, timeout) in [(1, 3), (4, 5), (0, 1)] {
            policy.observe_round_trip(seconds(round_trip));
            assert_eq!(policy.response_timeout(), seconds(timeout));
        }
        policy.observe_disconnect();
        for timeout in [5, 1] {
            tokio::time::advance(seconds(6)).await;
            policy.observe(Operation::Renew, &request);
            assert_eq!(policy.response_timeout(), seconds(timeout));
        }
    }

    #[tokio::test(start_paused = true)]
    async fn only_transient_errors_are_retried() {
        let refusal = BackendError::permanent("denied");
        let outage = || Err(BackendError::transient("down"));
        let mut results = [outage(), outage(), Err(refusal.clone()), Ok(())].into_iter();
        let mut backoff = ConnectionPolicy::for_lease(Duration::from_secs(30)).backoff();
        let started = Instant::now();
        let result = backoff.retry_transient(|| std::future::ready(results.next().unwrap()));
        assert_eq!(result.await, Err(refusal));
        assert!(started.elapsed() >= INITIAL_RETRY_DELAY * 3 / 2);
    }

    #[test]
    fn backoff_grows_to_its_cap_and_resets() {
        fastrand::seed(1);
        let policy = ConnectionPolicy::for_lease(Duration::from_secs(30));
        let cap = policy.max_retry_delay();
        let mut backoff = policy.backoff();
        let delays: Vec<_> = (0..100).map(|_| backoff.next_delay()).collect();
        assert!(delays[0] <= INITIAL_RETRY_DELAY);
        assert!(delays[5..].iter().all(|delay| (cap / 2..=cap).contains(delay)));
        assert_ne!(delays[98], delays[99]);
        backoff.reset();
        assert!(backoff.next_delay() <= INITIAL_RETRY_DELAY);
    }
}
