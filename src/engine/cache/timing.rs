//! The cache's time constants, and the relations between them.
//!
//! A timer cannot tell a slow party from a stuck one. So the short ones here only change who waits:
//! a writer steps aside, or a lookup starts a second load. A caller fails only at [`load_limit`] and
//! [`lookup_timeout`], which are at least a lease, or on the evidence of a cycle.
//!
//! The manual states the times that the assertions below name, and not these values.

use std::time::Duration;

use crate::protocol::timing::{
    DEFAULT_LEASE, MAX_HEALTH_CHECK_INTERVAL, RECHECK_INTERVAL, WATCHDOG_INTERVAL,
};

/// The default length of a volume lease, and so the time for which a crashed reader delays a write.
///
/// Only this has to change to make that shorter, along with the figure in the manual. Clients need
/// not agree on it. It is renewed after each third, so half the lease doubles the commands of an idle
/// client, and halves the stall or the response time that a cache rides out without a revalidation.
/// On a slow backend, a [replacement](super::volume) has the client's lease instead.
pub const LEASE: Duration = Duration::from_secs(6);

/// How long caches use ordinary holds after the backend has refused a volume lease.
pub const REFUSAL_TIME: Duration = Duration::from_secs(1);

/// How long a blocked writer waits before it first lists the holders. A live cache releases sooner.
pub const FIRST_CHECK: Duration = Duration::from_millis(20);

/// How often a blocked writer lists the holders, and how often a load sends it a heartbeat.
pub const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// The same for a waiter that cannot step aside, and only has a crashed reader's holds to revoke.
pub const REVOKE_INTERVAL: Duration = Duration::from_secs(1);

/// Such a waiter lists the holders at least this often, in case the backend has dropped its ticket
/// and admitted new readers.
pub const MAX_REVOKE_INTERVAL: Duration = Duration::from_secs(60);

/// A writer steps aside for a cache that has neither released nor sent a heartbeat for this long. A
/// live cache can need a round trip and a half, so this allows for one that is 300 ms away.
pub const HEARTBEAT_TIMEOUT: Duration = Duration::from_millis(550);

/// A load sends heartbeats until it has run for this long. After that it may be hung.
pub const SLOW_LOAD: Duration = Duration::from_secs(5);

/// A writer that is aside queues again after this long, in case the holder has missed its message.
/// A crashed reader's holds are gone by then.
pub const REMINDER_INTERVAL: Duration = LEASE.saturating_add(REVOKE_INTERVAL);

/// After a load was cancelled for a writer, its client starts no other on that key for this long. The
/// writer is aside, and would otherwise return to find the next hung load.
pub const WRITER_HEAD_START: Duration = Duration::from_secs(1);

/// How often a running load is checked, by its followers and on behalf of writers.
pub const LOAD_CHECK_INTERVAL: Duration = Duration::from_millis(250);

/// A lookup that is not polled for this long after a wakeup no longer leads the others.
pub const UNPOLLED_TIME: Duration = LOAD_CHECK_INTERVAL.saturating_mul(2);

/// A follower waits at least this long for a load before it starts one of its own.
pub const MIN_SHARED_TIME: Duration = Duration::from_secs(1);

/// The same if the caller holds a lock, and the load waits for some other lock or load.
pub const INDIRECT_CYCLE_TIME: Duration = Duration::from_secs(3);

/// How often a wait within a lock checks on the probes that detect a cycle.
pub const PROBE_INTERVAL: Duration = Duration::from_secs(1);

/// A cycle has this long to end by itself, through a timeout or a multi-lock that backs off.
pub const MIN_CYCLE_TIME: Duration = Duration::from_secs(5);

/// How long a `COMMIT` may take to land after its write has ended. Only `max_age` bounds a later one.
pub const COMMIT_TIME: Duration = Duration::from_secs(1);

/// A client remembers at least this much of its writes, to repeat them after a failover.
pub const WRITE_HISTORY: Duration = Duration::from_secs(60);

/// How long a lookup waits for others at the default lease, and a repetition for a cache.
pub const MIN_LOOKUP_TIMEOUT: Duration = Duration::from_secs(120);

/// Returns the default length of a volume lease. It grows with a client's lease above the default,
/// which allows for long pauses.
pub fn default_lease(client_lease: Duration) -> Duration {
    let scaled = client_lease.mul_f64(LEASE.div_duration_f64(DEFAULT_LEASE));
    client_lease.min(LEASE).max(scaled)
}

/// Returns for how long a load may block a writer, given the lease that the application has chosen.
pub fn load_limit(lease: Duration) -> Duration {
    lease.max(SLOW_LOAD)
}

/// The same for a load that continues without its read lock, so that the limit fails no caller.
pub fn read_through_load_limit(cache_lease: Duration) -> Duration {
    load_limit(cache_lease / 6)
}

/// Returns how long a lookup waits for others. That must outlast the lease of a crashed writer.
pub fn lookup_timeout(lease: Duration) -> Duration {
    MIN_LOOKUP_TIMEOUT.max(lease.saturating_mul(2))
}

const _: () = {
    const fn ms(duration: Duration) -> u128 {
        duration.as_millis()
    }
    assert!(
        ms(HEARTBEAT_TIMEOUT) + 2 * ms(POLL_INTERVAL) < 1000,
        "a reader that dies just after a heartbeat must delay lookups for under a second"
    );
    assert!(
        ms(LEASE) + ms(REVOKE_INTERVAL) < 8000,
        "a crashed reader must delay a write for under 8 s"
    );
    assert!(
        ms(SLOW_LOAD) + ms(HEARTBEAT_TIMEOUT) + 2 * ms(POLL_INTERVAL) < 6000,
        "a hung load must delay the lookups of other processes for under 6 s"
    );
    assert!(
        ms(WATCHDOG_INTERVAL) <= ms(LEASE) / 3,
        "the watchdog must get two attempts to renew a volume lease"
    );
    assert!(
        ms(LEASE) / 3 <= ms(MAX_HEALTH_CHECK_INTERVAL),
        "an idle cache must need no health checks beside its renewals"
    );
    assert!(
        2 * ms(POLL_INTERVAL) < ms(WRITER_HEAD_START),
        "a writer must have time to see that a load has ended, and to queue"
    );
    assert!(
        ms(PROBE_INTERVAL) < ms(RECHECK_INTERVAL) && ms(POLL_INTERVAL) < ms(RECHECK_INTERVAL),
        "a signal must be replaced before it would have to recheck"
    );
    assert!(
        2 * (ms(SLOW_LOAD) + ms(MIN_CYCLE_TIME)) < ms(MIN_LOOKUP_TIMEOUT),
        "the harmless remedies must come long before a lookup fails"
    );
};
