//! The protocol's time constants, and the relations between them.
//!
//! Clients and servers have to agree on these, also across versions. The Lua script has its own copy
//! of several, which a test compares with this file.
//!
//! With a lease under 7.5 s, a client confirms every handoff before using it. A waiter with a lease
//! under 15 s asks for shorter timers, by writing that lease with a leading zero. If it is evicted
//! while a round trip takes over a sixth of its lease, it starts over without the zero, so that it
//! cannot starve.

use std::num::NonZeroU32;
use std::time::Duration;

/// The shortest lease that the watchdog can keep renewed.
pub const MIN_LEASE: Duration = Duration::from_secs(1);

/// The lease of a client that sets none.
pub const DEFAULT_LEASE: Duration = Duration::from_secs(30);

/// The longest lease, including that of a kept hold.
pub const MAX_LEASE: Duration = Duration::from_secs(24 * 60 * 60);

/// The lease of a hold that a volume lease covers. It only matters to writers that know nothing of
/// volume leases.
pub const COVERED_LEASE: Duration = Duration::from_secs(10 * 60);

/// The longest pause between two passes of the watchdog. With a short lease, it is a quarter of that.
pub const WATCHDOG_INTERVAL: Duration = Duration::from_secs(1);

/// A client that holds anything checks its server's health at least this often. A renewal counts.
pub const MAX_HEALTH_CHECK_INTERVAL: Duration = Duration::from_secs(2);

/// The longest initial lease of a lock that the backend hands off to a waiter.
///
/// The waiter may have crashed, so it gets its full lease only by renewing. The backend waits as long
/// for a sign of life from the head of a queue.
pub const HANDOFF_LEASE: Duration = Duration::from_secs(5);

/// How long a hold runs on its handoff lease before it is renewed. Shorter holds need no renewal.
pub const EARLY_RENEWAL_DELAY: Duration = Duration::from_millis(10);

/// How long after a grant a client may keep handing a contended lock between its own tasks.
pub const LOCAL_HANDOFF_WINDOW: Duration = Duration::from_millis(10);

/// How often a waiter repeats its request, in case an event was lost or the holder crashed.
pub const RECHECK_INTERVAL: Duration = Duration::from_millis(1500);

/// The same, while a client waits for very many names on a backend that cannot batch them.
pub const RELAXED_RECHECK_INTERVAL: Duration = Duration::from_secs(11);

/// How long the backend waits for a sign of life from a queue head that rechecks that rarely.
pub const RELAXED_LIVENESS_LEASE: Duration = Duration::from_secs(14);

/// With a shorter lease, a waiter never relaxes its rechecks.
pub const MIN_LEASE_TO_RELAX: Duration = Duration::from_secs(30);

/// How long a ticket relies on the rechecks of its client's older tickets, unless those are very many.
/// Only its own request restores its queue entry after the backend has lost its data.
pub const MAX_DELEGATION: Duration = Duration::from_secs(30);

/// A client's many waiters for one lock form groups. Each relies on the older tickets for one
/// [`RECHECK_INTERVAL`] longer than the previous group. Where each waiter's entry expires, there are at
/// most this many.
pub const DELEGATION_GROUPS: u32 = 10;

/// On PostgreSQL, a waiter's row expires this long after that ticket's own last request.
pub const POSTGRES_WAITER_TTL: Duration = Duration::from_secs(60);

/// On MySQL, a waiter's row has no expiry, so its rechecks may be any time apart. It lasts as long as
/// its client's heartbeat, which is sent this often within its timeout.
pub const MYSQL_HEARTBEATS_PER_TIMEOUT: u32 = 3;

/// How long a queue waits for a fair waiter that is absent, or for those that it has lost.
pub const GRACE_PERIOD: Duration = Duration::from_secs(2);

/// How long a Redis server that may have lost its data grants nothing, so that holders can return.
pub const GATE: Duration = Duration::from_secs(4);

/// A Redis replica is assumed to be promoted no sooner than this after its primary has fallen silent.
pub const MIN_PROMOTION_DELAY: Duration = Duration::from_secs(3);

/// On Redis, a queue expires this long after the last request from any waiter.
pub const QUEUE_TTL: Duration = Duration::from_secs(45);

/// On Redis, the waiters in these first places of a queue never back off. Their rechecks take about a
/// tenth of a server core.
pub const BACKOFF_THRESHOLD: NonZeroU32 = NonZeroU32::new(1000).expect("it is not zero");

/// On Redis, a lock's hash outlives its last lease by between [`QUEUE_TTL`] and this.
pub const HASH_TTL: Duration = Duration::from_secs(60);

/// A receipt stays in the server's memory for a lease, so a hold with a longer one leaves none.
pub const MAX_RECEIPT_LEASE: Duration = Duration::from_secs(60);

/// On Redis, the release of a longer lease also shortens the expiry of the lock's hash.
pub const LONG_LEASE: Duration = Duration::from_secs(5 * 60);

const _: () = {
    const fn ms(duration: Duration) -> u128 {
        duration.as_millis()
    }
    assert!(
        3 * ms(RECHECK_INTERVAL) < ms(HANDOFF_LEASE),
        "a live queue head must survive two lost rechecks"
    );
    assert!(
        ms(RELAXED_RECHECK_INTERVAL) + ms(RECHECK_INTERVAL) < ms(RELAXED_LIVENESS_LEASE),
        "a live queue head must survive a relaxed recheck that is late"
    );
    assert!(
        ms(RELAXED_LIVENESS_LEASE) + ms(RELAXED_RECHECK_INTERVAL) + ms(HANDOFF_LEASE)
            <= ms(MIN_LEASE_TO_RELAX),
        "a crashed waiter must not delay others for more than its lease"
    );
    assert!(
        ms(EARLY_RENEWAL_DELAY) + ms(WATCHDOG_INTERVAL) < ms(HANDOFF_LEASE) / 3,
        "the watchdog must be able to repeat a failed renewal within the shortest usable handoff lease"
    );
    assert!(
        ms(LOCAL_HANDOFF_WINDOW) < ms(MIN_LEASE) / 3,
        "local handoffs under contention must end before the first renewal is due"
    );
    assert!(
        ms(RECHECK_INTERVAL) < ms(GRACE_PERIOD),
        "a fair waiter that is alive must get one recheck into its grace period"
    );
    assert!(
        ms(MAX_DELEGATION) + ms(RELAXED_RECHECK_INTERVAL) < ms(QUEUE_TTL),
        "a waiter in a small backlog must send a request of its own before its queue expires"
    );
    assert!(
        ms(MAX_DELEGATION) + DELEGATION_GROUPS as u128 * ms(RECHECK_INTERVAL)
            <= ms(POSTGRES_WAITER_TTL) - ms(DEFAULT_LEASE) / 2,
        "on PostgreSQL, a waiter in any backlog must keep its row through an outage of half a lease"
    );
    assert!(
        MYSQL_HEARTBEATS_PER_TIMEOUT > 2,
        "on MySQL, a waiter in any backlog must keep its row if one heartbeat is lost"
    );
    assert!(
        ms(QUEUE_TTL) < ms(HASH_TTL),
        "a lock's hash, with its token, must outlive its queue"
    );
    assert!(
        ms(MIN_LEASE) < ms(COVERED_LEASE) && ms(COVERED_LEASE) <= ms(MAX_LEASE),
        "the covered lease must be one that every backend accepts"
    );
    assert!(
        ms(MAX_RECEIPT_LEASE) <= ms(LONG_LEASE),
        "`finish` does not shorten the expiry of the lock's hash"
    );
    assert!(
        ms(LONG_LEASE) < ms(COVERED_LEASE),
        "the key of an evicted cache entry must not stay for the rest of its lease"
    );
};

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn postgres_has_the_same_waiter_ttl() {
        let interval = format!(
            "interval '{} minute'",
            POSTGRES_WAITER_TTL.as_secs_f64() / 60.0
        );
        for source in [
            include_str!("../../sql/lock.v1.sql"),
            include_str!("../../sql/lock/acquire.v2.sql"),
            include_str!("../../sql/lock/expiry.v2.sql"),
        ] {
            assert!(source.contains(&interval), "{interval}");
        }
    }
}
